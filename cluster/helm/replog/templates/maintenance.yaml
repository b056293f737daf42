{{- if .Values.maintenance }}
{{- $name := include "replog.name" . }}
{{- range $ordinal := until (int .Values.replicas) }}
{{- $node := printf "%s-%d" $name $ordinal }}
{{- with $ }}
---
# Has the volume of a stopped node, for commands such as `replog recover`.
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-tools-{{ $ordinal }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "replog.podMetadata" (list . "tools" dict) | nindent 2 }}
spec:
  {{- include "replog.pod" . | nindent 2 }}
  terminationGracePeriodSeconds: 1
  containers:
    - name: replog
      {{- include "replog.container" . | nindent 6 }}
      # `replog reset` needs the directory, which a volume lacks if its node has never started.
      command: [sh, -c, 'mkdir -p -m 700 "$REPLOG_DATA_DIR"; exec sleep infinity']
      env:
        - {name: REPLOG_NODE_ID, value: {{ $node }}}
        - {name: REPLOG_DATA_DIR, value: /var/lib/replog/data}
        # A restore begins with this node alone, and the others join it.
        - {name: REPLOG_INITIAL_MEMBERS, value: "{{ $node }}={{ $node }}.{{ include "replog.domain" . }}:7000"}
        {{- include "replog.items" .Values.extraEnv | indent 8 }}
      {{- with .Values.backup.existingSecret }}
      envFrom: [{secretRef: {name: {{ quote . }}}}]
      {{- end }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/replog}
        - {name: config, mountPath: /config, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        {{- include "replog.items" .Values.extraVolumeMounts | indent 8 }}
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: data-{{ $node }}}}
    - {name: config, configMap: {name: {{ $name }}}}
    - {name: tmp, emptyDir: {}}
    {{- include "replog.items" .Values.extraVolumes | indent 4 }}
{{- end }}
{{- end }}
{{- end }}
