{{- $name := include "replog.name" . }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $size := include "replog.installedSize" . | int }}
{{- $pods := dig "spec" "replicas" $size $live | int }}
{{- if and .Values.replicas (lt (int .Values.replicas) $size) (or .Values.maintenance (not $pods)) }}
{{- fail (printf "cannot scale down while the nodes are stopped: keep replicas=%d until they run again" $size) }}
{{- end }}
{{- $shrinks := lt (int .Values.replicas) (max $size $pods | int) }}
{{- $hooks := dict "rollback" "pre-rollback" }}
{{- if or $shrinks (dig "status" "readyReplicas" 0 $live) }}
{{- $_ := set $hooks "members" "pre-upgrade" }}
{{- end }}
{{- if and .Values.replicas (not .Values.maintenance) }}
{{- range $job, $hook := $hooks }}
---
# Sets the membership before the StatefulSet is resized, so that members leave while they still run.
# Only scaling down needs a leader. Any other upgrade, or a rollback, may be what repairs the cluster.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $job }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "replog.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hook }}
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 1
  template:
    metadata:
      {{- include "replog.podMetadata" (list $ "members" dict) | nindent 6 }}
    spec:
      {{- include "replog.pod" $ | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: members
          {{- include "replog.container" $ | nindent 10 }}
          {{- $options := printf "--endpoints=%s:7000 --certificates=/certificates" (include "replog.domain" $) }}
          command: [sh, -c]
          args:
            - |
              {{- if not (and $shrinks (eq $job "members")) }}
              replog status --timeout=10 {{ $options }} || exit 0
              {{- end }}
              replog member set {{ include "replog.members" $ }} {{ $options }}
          volumeMounts:
            - {name: certificates, mountPath: /certificates, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
        # It is missing during its renewal.
        - {name: certificates, secret: {secretName: {{ include "replog.secretPrefix" $ }}-0, defaultMode: 288, optional: true}}
{{- end }}
{{- end }}
