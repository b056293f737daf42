{{- $name := include "replog.name" . }}
{{- $isIPv6 := eq (.Values.ipFamily | default "") "IPv6" }}
{{- $hasOwnPort := (.Values.service | default dict).ownPort }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "replog.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-headless
  replicas: {{ if .Values.maintenance }}0{{ else }}{{ .Values.replicas }}{{ end }}
  podManagementPolicy: Parallel # no pod is ready before a majority runs
  selector:
    matchLabels: {{- include "replog.selector" . | nindent 6 }}
  template:
    metadata:
      {{- include "replog.podMetadata" (list . "node" (dict "checksum/config" (include "replog.settings" . | sha256sum))) | nindent 6 }}
    spec:
      {{- include "replog.pod" . | nindent 6 }}
      {{- if .Values.affinity }}
      affinity: {{ toJson .Values.affinity }}
      {{- else }}
      {{- $term := dict "topologyKey" .Values.topologyKey "labelSelector" (dict "matchLabels" (include "replog.selector" . | fromYaml)) | toJson }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "hard" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ $term }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ $term }}}]
          {{- end }}
      {{- end }}
      {{- $constraints := list }}
      {{- range .Values.topologySpreadConstraints }}
      {{- $constraints = append $constraints (hasKey . "labelSelector" | ternary . (merge (dict "labelSelector" (dict "matchLabels" (include "replog.selector" $ | fromYaml))) .)) }}
      {{- end }}
      {{- with $constraints }}
      topologySpreadConstraints: {{ toJson . }}
      {{- end }}
      {{- with .Values.terminationGracePeriodSeconds }}
      terminationGracePeriodSeconds: {{ . }}
      {{- end }}
      containers:
        - name: replog
          {{- include "replog.container" . | nindent 10 }}
          command: [replog]
          args: [serve, --config, /config/$(POD_NAME).toml]
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: REPLOG_BIND_ADDRESS, value: {{ $isIPv6 | ternary "[::]:7000" "0.0.0.0:7000" | quote }}}
            {{- if $hasOwnPort }}
            - {name: REPLOG_SERVICE_BIND_ADDRESS, value: {{ $isIPv6 | ternary "[::]:7100" "0.0.0.0:7100" | quote }}}
            {{- end }}
            - {name: REPLOG_DATA_DIR, value: /var/lib/replog/data}
            - {name: REPLOG_CERTIFICATES, value: /certificates/$(POD_NAME)}
            # For `kubectl exec POD -- replog ...`.
            - {name: REPLOG_ENDPOINTS, value: {{ $isIPv6 | ternary "[::1]:7000" "127.0.0.1:7000" | quote }}}
            {{- include "replog.items" .Values.extraEnv | indent 12 }}
          {{- with .Values.backup.existingSecret }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          ports: [{name: replog, containerPort: 7000}{{ if $hasOwnPort }}, {name: own, containerPort: 7100}{{ end }}]
          startupProbe:
            httpGet: {path: /livez, port: replog}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: {{ div .Values.startupSeconds 2 }}
          livenessProbe:
            httpGet: {path: /livez, port: replog}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: replog}
            periodSeconds: 2
            timeoutSeconds: 2
          volumeMounts:
            - {name: data, mountPath: /var/lib/replog}
            - {name: config, mountPath: /config, readOnly: true}
            - {name: certificates, mountPath: /certificates, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- include "replog.items" .Values.extraVolumeMounts | indent 12 }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}}}
        - {name: tmp, emptyDir: {}}
        {{- include "replog.items" .Values.extraVolumes | indent 8 }}
        # The pods share one template, and a subPath mount would not see renewed certificates.
        - name: certificates
          projected:
            defaultMode: 288 # 0440
            sources:
              {{- range $ordinal := until 7 }}
              - secret:
                  name: {{ include "replog.secretPrefix" $ }}-{{ $ordinal }}
                  optional: true
                  items:
                    {{- range list "tls.crt" "tls.key" "ca.crt" "revoked.txt" }}
                    - {key: {{ . }}, path: {{ $name }}-{{ $ordinal }}/{{ . }}}
                    {{- end }}
              {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ quote .Values.persistence.size }}}}
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
