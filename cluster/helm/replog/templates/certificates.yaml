{{- $step := .Values.tls.caRotation | default "done" }}
{{- if .Values.tls.existingSecretPrefix }}
{{- if ne $step "done" }}
{{- fail "tls.caRotation needs generated certificates; with tls.existingSecretPrefix, rotate your own CA" }}
{{- end }}
{{- if or .Values.tls.clients .Values.tls.extraHosts }}
{{- fail "tls.clients and tls.extraHosts need generated certificates; with tls.existingSecretPrefix, use your own CA for them" }}
{{- end }}
{{- else }}
{{- $name := include "replog.name" . }}
{{- $service := printf "%s.%s.svc" $name .Release.Namespace }}
{{- $stored := (lookup "v1" "Secret" .Release.Namespace (printf "%s-ca" $name)).data | default dict }}
{{- $ca := dict }}
{{- if $stored }}
{{- $ca = buildCustomCert (get $stored "tls.crt") (get $stored "tls.key") }}
{{- else }}
{{- $first := printf "%s-tls-0" $name }}
{{- $volumes := dig "spec" "template" "spec" "volumes" list (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) }}
{{- if or (lookup "v1" "Secret" .Release.Namespace $first) (toJson $volumes | contains (quote $first)) }}
{{- fail (printf "the Secret %s-ca is missing, and a new CA would lock out all clients: restore it with `helm rollback %s REVISION`, where REVISION is the one that `helm history` shows as deployed" $name .Release.Name) }}
{{- end }}
{{- $ca = genCA (printf "%s CA" $name) 3650 }}
{{- end }}

{{- /* A rotation trusts a second CA: first the next one, then the previous one, whose key is dropped. */}}
{{- $other := dict "Cert" (get $stored "other.crt" | b64dec) "Key" (get $stored "other.key" | b64dec) }}
{{- $reached := empty $other.Cert | ternary "done" (empty $other.Key | ternary "sign" "trust") }}
{{- if eq $step "done" }}
{{- $other = dict "Cert" "" "Key" "" }}
{{- else if and (eq $reached "done") (eq $step "trust") }}
{{- $other = genCA (printf "%s CA %s" $name (randAlphaNum 8)) 3650 }}
{{- else if and (eq $reached "trust") (eq $step "sign") }}
{{- $other = dict "Cert" $ca.Cert "Key" "" }}
{{- $ca = buildCustomCert (get $stored "other.crt") (get $stored "other.key") }}
{{- else if ne $reached $step }}
{{- fail (printf "tls.caRotation=%s cannot follow %s: the order is trust, sign, done" $step $reached) }}
{{- end }}
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-ca
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "replog.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep # as the volumes are, so that a reinstallation keeps its clients
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}
  other.crt: {{ b64enc $other.Cert | quote }}
  other.key: {{ b64enc $other.Key | quote }}
---
{{ include "replog.caCheck" (list . (list $ca.Cert $other.Cert | compact)) }}

{{- /* The common name and the DNS names, by Secret. */}}
{{- $wanted := dict }}
{{- range $ordinal := until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" $name $ordinal }}
{{- $hosts := list (printf "%s.node.replog" $pod) "replog" "localhost" (printf "%s.%s" $pod (include "replog.domain" $)) $name (printf "%s.%s" $name $.Release.Namespace) $service (printf "%s.%s" $service $.Values.clusterDomain) }}
{{- $_ := set $wanted (printf "%s-tls-%d" $name $ordinal) (list $pod (concat $hosts ($.Values.tls.extraHosts | default list) | uniq)) }}
{{- end }}
{{- range $user, $role := .Values.tls.clients }}
{{- $_ := set $wanted (printf "%s-client-%s" $name $user) (list $user (list (printf "%s.%s.client.replog" $user $role))) }}
{{- end }}

{{- /* A certificate is kept until its names or the CA change, or its Secret is deleted. */}}
{{- range $secret, $subject := $wanted }}
{{- $live := lookup "v1" "Secret" $.Release.Namespace $secret }}
{{- $addresses := list }}
{{- $names := last $subject }}
{{- range $names }}
{{- if regexMatch `^(\d+(\.\d+){3}|([[:xdigit:]]*:){2,}[[:xdigit:].]*)$` . }}
{{- $addresses = append $addresses . }}
{{- $names = without $names . }}
{{- end }}
{{- end }}
{{- $checksum := concat (list $subject $ca.Cert $.Values.tls.days) $addresses | toJson | sha256sum }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $secret }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "replog.labels" $ | nindent 4 }}
  annotations:
    checksum/subject: {{ quote $checksum }}
data:
  ca.crt: {{ list $ca.Cert $other.Cert | compact | join "\n" | b64enc }}
  {{- if eq $checksum (dig "metadata" "annotations" "checksum/subject" "" $live) }}
  tls.crt: {{ get $live.data "tls.crt" }}
  tls.key: {{ get $live.data "tls.key" }}
  {{- else }}
  {{- $issued := genSignedCert (first $subject) $addresses $names (int $.Values.tls.days) $ca }}
  tls.crt: {{ b64enc $issued.Cert }}
  tls.key: {{ b64enc $issued.Key }}
  {{- end }}
{{- end }}
{{- end }}
