{{- if (.Values.podMonitor).enabled }}
{{- $name := include "replog.name" . }}
{{- $secret := .Values.podMonitor.existingSecret }}
{{- if not $secret }}
{{- if not (hasKey (.Values.tls.clients | default dict) "prometheus") }}
{{- fail "podMonitor needs a client certificate: set tls.clients.prometheus=monitor, or podMonitor.existingSecret" }}
{{- end }}
{{- $secret = printf "%s-client-prometheus" $name }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ merge (.Values.podMonitor.labels | default dict | deepCopy) (include "replog.labels" . | fromYaml) | toJson }}
spec:
  selector:
    matchLabels: {{- include "replog.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: replog
      scheme: https
      tlsConfig:
        serverName: replog # in every node's certificate, unlike the pod's IP address
        ca: {secret: {name: {{ quote $secret }}, key: ca.crt}}
        cert: {secret: {name: {{ quote $secret }}, key: tls.crt}}
        keySecret: {name: {{ quote $secret }}, key: tls.key}
      relabelings:
        # The alerts select jobs whose name contains "replog", and the dashboard shows one job.
        - {action: replace, targetLabel: job, replacement: {{ printf "replog/%s/%s" .Release.Namespace $name | quote }}}
        # A pod keeps its name across restarts, but not its address.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
