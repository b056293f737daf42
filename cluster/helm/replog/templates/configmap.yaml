{{- $name := include "replog.name" . }}
{{- $seeds := regexReplaceAll "[^,=]+=" (include "replog.members" .) "" | splitList "," }}
# One file for every possible pod, so that scaling restarts none. An empty pod joins the others. It
# founds a cluster only if all pods are empty.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "replog.labels" . | nindent 4 }}
data:
  size: {{ .Values.replicas | default (include "replog.installedSize" .) | quote }}
  settings.toml: |
    {{- include "replog.settings" . | trim | nindent 4 }}
  {{- range $ordinal := until 7 }}
  {{ $name }}-{{ $ordinal }}.toml: |
    {{- include "replog.settings" $ | trim | nindent 4 }}
    node.node_id = "{{ $name }}-{{ $ordinal }}"
    node.advertise_address = "{{ $name }}-{{ $ordinal }}.{{ include "replog.domain" $ }}:7000"
    {{- if lt $ordinal (int $.Values.replicas) }}
    node.join = {{ toJson $seeds }}
    node.expected_size = {{ $.Values.replicas }}
    {{- end }}
  {{- end }}
