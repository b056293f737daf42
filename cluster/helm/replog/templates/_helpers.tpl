{{/* `helm upgrade --reuse-values` omits values that are newer than the release, so each may be missing. */}}

{{- define "replog.app" -}}
{{ .Values.nameOverride | default "replog" }}
{{- end -}}

{{/* A pod's name is its node ID, and Kubernetes adds 11 characters to the name for a 63-character label. */}}
{{- define "replog.name" -}}
{{- $app := include "replog.app" . -}}
{{- $name := .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-%s" .Release.Name $app) (contains $app .Release.Name)) -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" $name) -}}
{{- fail (printf "the name %q must be a DNS label of at most 52 characters that begins with a letter: set fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "replog.selector" -}}
app.kubernetes.io/name: {{ include "replog.app" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: node
{{- end -}}

{{- define "replog.labels" -}}
app.kubernetes.io/name: {{ include "replog.app" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." }}
{{- end -}}

{{/* The domain of the pods. */}}
{{- define "replog.domain" -}}
{{ include "replog.name" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* NODE=ADDRESS,... of all voters. */}}
{{- define "replog.members" -}}
{{- range $ordinal := until (int .Values.replicas) -}}
{{- $pod := printf "%s-%d" (include "replog.name" $) $ordinal -}}
{{ if $ordinal }},{{ end }}{{ $pod }}={{ $pod }}.{{ include "replog.domain" $ }}:7000
{{- end -}}
{{- end -}}

{{/* The number of members before this upgrade, or 0. The ConfigMap keeps it while no node runs. */}}
{{- define "replog.installedSize" -}}
{{- $name := include "replog.name" . -}}
{{- $pods := dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) -}}
{{ dig "data" "size" $pods (lookup "v1" "ConfigMap" .Release.Namespace $name) }}
{{- end -}}

{{- define "replog.secretPrefix" -}}
{{ .Values.tls.existingSecretPrefix | default (printf "%s-tls" (include "replog.name" .)) }}
{{- end -}}

{{/* The settings that all nodes share, as TOML. */}}
{{- define "replog.settings" -}}
{{- if not (kindIs "invalid" .Values.initialReplicas) -}}
{{- fail "initialReplicas was removed, and replicas sets the size: delete it, or pass --set initialReplicas=null with --reuse-values" -}}
{{- end -}}
{{- $managed := list "node_id" "data_dir" "bind_address" "peer_bind_address" "advertise_address" "initial_members" "join" "expected_size" "certificates" "tls_certificate" "tls_key" "tls_ca" "app" "backup_to" -}}
{{- range $section, $settings := .Values.config -}}
{{- range $name, $_ := $settings -}}
{{- if and (ne $section "app") (has ($name | lower | replace "-" "_") $managed) -}}
{{- fail (printf "config.%s.%s is set by the chart; see values.yaml for the value that controls it" $section $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $defaults := dict "cluster" (dict "cluster_id" (include "replog.name" .)) "process" (dict "app" .Values.app "audit_file" "-") -}}
{{- with .Values.backup.to }}{{ $_ := set $defaults "node" (dict "backup_to" .) }}{{ end -}}
{{- range $section, $settings := mergeOverwrite $defaults (.Values.config | default dict | deepCopy) -}}
{{- range $name, $value := $settings -}}
{{ toJson $section }}.{{ toJson $name }} = {{ toJson $value }}
{{ end -}}
{{- end -}}
{{- end -}}

{{/* The labels and annotations of a pod. Takes (list ROOT COMPONENT ANNOTATIONS). */}}
{{- define "replog.podMetadata" -}}
{{- $root := first . -}}
labels: {{ merge (dict "app.kubernetes.io/component" (index . 1)) (include "replog.selector" $root | fromYaml) ($root.Values.podLabels | default dict) | toJson }}
annotations: {{ merge (last .) ($root.Values.podAnnotations | default dict) | toJson }}
{{- end -}}

{{/* What all pods have in common. */}}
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

{{- define "replog.image" -}}
{{- $repository := required "image.repository is required: build the image of your nodes and push it to your registry" .Values.image.repository -}}
{{- $tagged := printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion | toJson | trimAll "\"") -}}
{{ list $tagged .Values.image.digest | compact | join "@" }}
{{- end -}}

{{- define "replog.container" -}}
image: {{ include "replog.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
resources: {{ toJson .Values.resources }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{/* The user's variables, volumes or mounts, as further items of a list. */}}
{{- define "replog.items" -}}
{{- range . }}
- {{ toJson . }}
{{- end }}
{{- end -}}
