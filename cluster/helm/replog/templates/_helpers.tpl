{{/* A pod's name is its node ID, and Kubernetes adds 11 characters to the name for a 63-character label. */}}
{{- define "replog.name" -}}
{{- $name := .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-replog" .Release.Name) (contains "replog" .Release.Name)) -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" $name) -}}
{{- fail (printf "the name %q must be a DNS label of at most 52 characters that begins with a letter: set fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "replog.selector" -}}
app.kubernetes.io/name: replog
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: node
{{- end -}}

{{- define "replog.labels" -}}
app.kubernetes.io/name: replog
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version }}
{{- end -}}

{{/* The domain of the pods. */}}
{{- define "replog.domain" -}}
{{ include "replog.name" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* NODE=ADDRESS,... of the first pods. Takes (list ROOT COUNT). */}}
{{- define "replog.members" -}}
{{- $root := first . -}}
{{- range $ordinal := until (int (last .)) -}}
{{- $pod := printf "%s-%d" (include "replog.name" $root) $ordinal -}}
{{ if $ordinal }},{{ end }}{{ $pod }}={{ $pod }}.{{ include "replog.domain" $root }}:7000
{{- end -}}
{{- end -}}

{{- define "replog.secretPrefix" -}}
{{ .Values.tls.existingSecretPrefix | default (printf "%s-tls" (include "replog.name" .)) }}
{{- end -}}

{{/* The settings that all nodes share, as TOML. */}}
{{- define "replog.settings" -}}
{{- $managed := list "node_id" "data_dir" "bind_address" "peer_bind_address" "advertise_address" "initial_members" "certificates" "tls_certificate" "tls_key" "tls_authority" "app" "backup_to" -}}
{{- range $section, $settings := .Values.config -}}
{{- range $name, $_ := $settings -}}
{{- if has ($name | lower | replace "-" "_") $managed -}}
{{- fail (printf "config.%s.%s is set by the chart; see values.yaml for the value that controls it" $section $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $defaults := dict "cluster" (dict "cluster_id" (include "replog.name" .)) "process" (dict "app" .Values.app "audit_file" "-") -}}
{{- with .Values.backup.to }}{{ $_ := set $defaults "node" (dict "backup_to" .) }}{{ end -}}
{{- range $section, $settings := mergeOverwrite $defaults (deepCopy .Values.config) -}}
{{- range $name, $value := $settings -}}
{{ toJson $section }}.{{ toJson $name }} = {{ toJson $value }}
{{ end -}}
{{- end -}}
{{- end -}}

{{/* What the nodes and the jobs have in common. */}}
{{- define "replog.pod" -}}
enableServiceLinks: false
automountServiceAccountToken: false
securityContext: {{ toJson .Values.podSecurityContext }}
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.serviceAccountName }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end -}}

{{- define "replog.container" -}}
{{- $repository := required "image.repository is required: build cluster/Dockerfile and push it to your registry" .Values.image.repository -}}
image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion | toJson | trimAll "\"") | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
command: [replog]
resources: {{ toJson .Values.resources }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}
