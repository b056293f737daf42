{{- if (.Values.prometheusRule).enabled }}
{{- if not (.Values.podMonitor).enabled }}
{{- fail "prometheusRule selects the job of the PodMonitor: set podMonitor.enabled=true" }}
{{- end }}
{{- $name := include "replog.name" . }}
{{- $job := printf "job=%q" (printf "replog/%s/%s" .Release.Namespace $name) }}
{{- /* A copy of cluster/monitoring/alerts.yml, because a chart cannot read files outside it. */}}
{{- $spec := .Files.Get "files/alerts.yml" | fromYaml }}
{{- range (first $spec.groups).rules }}
{{- $expr := .expr }}
{{- if eq .alert "ReplogTooFewVoters" }}
{{- $expr = printf "max by (namespace, job) (replog_voters) < %d" (min $.Values.replicas 7) }}
{{- end }}
{{- /* Restrict every selector to this release, so that several releases do not repeat each other's alerts. */}}
{{- $expr = regexReplaceAll `\breplog_\w+` $expr (printf "${0}{%s}" $job) | replace "}{" "," }}
{{- $_ := set . "expr" (replace `job=~".*replog.*"` $job $expr) }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ merge (.Values.prometheusRule.labels | default dict | deepCopy) (include "replog.labels" . | fromYaml) | toJson }}
spec: {{- toYaml $spec | nindent 2 }}
{{- end }}
