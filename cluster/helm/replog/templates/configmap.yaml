{{- $name := include "replog.name" . }}
{{- $initial := .Values.initialReplicas | default (dig "data" "initialReplicas" .Values.replicas (lookup "v1" "ConfigMap" .Release.Namespace $name)) | int }}
# One file for every possible pod, so that scaling restarts none. Pods that were added later have no
# initial members, and wait for the leader to contact them.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "replog.labels" . | nindent 4 }}
data:
  initialReplicas: {{ quote $initial }}
  {{- range $ordinal := until 7 }}
  {{ $name }}-{{ $ordinal }}.toml: |
    {{- include "replog.settings" $ | trim | nindent 4 }}
    node.node_id = "{{ $name }}-{{ $ordinal }}"
    node.advertise_address = "{{ $name }}-{{ $ordinal }}.{{ include "replog.domain" $ }}:7000"
    {{- if lt $ordinal $initial }}
    cluster.initial_members = "{{ include "replog.members" (list $ $initial) }}"
    {{- end }}
  {{- end }}
