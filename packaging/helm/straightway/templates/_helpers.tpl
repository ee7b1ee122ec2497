{{- define "straightway.name" -}}
{{ .Values.nameOverride | default .Chart.Name | trunc 63 | trimSuffix "-" }}
{{- end }}

{{/* At most 52 characters, because a StatefulSet appends 11 to make a label of its pods. */}}
{{- define "straightway.fullname" -}}
{{- $name := include "straightway.name" . }}
{{- $full := contains $name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $name) }}
{{- .Values.fullnameOverride | default $full | replace "." "-" | trunc 52 | trimAll "-" }}
{{- end }}

{{- define "straightway.selectorLabels" -}}
app.kubernetes.io/name: {{ include "straightway.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "straightway.labels" -}}
{{ include "straightway.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimSuffix "-" }}
{{- end }}

{{- define "straightway.authSecret" -}}
{{ .Values.auth.existingSecret | default (printf "%s-auth" (include "straightway.fullname" .)) }}
{{- end }}

{{- define "straightway.scheme" -}}
{{ if .Values.tls.existingSecret }}https{{ else }}http{{ end }}
{{- end }}

{{- define "straightway.listenerPort" -}}
{{ if .Values.tls.existingSecret }}8443{{ else }}8080{{ end }}
{{- end }}

{{/* The DNS name of a pod. Takes a list of the context and the ordinal. */}}
{{- define "straightway.podHost" -}}
{{- $top := first . }}
{{- $name := include "straightway.fullname" $top }}
{{- printf "%s-%d.%s-headless.%s.svc.%s" $name (last .) $name $top.Release.Namespace $top.Values.clusterDomain }}
{{- end }}

{{/* The DNS names of all pods, with commas. */}}
{{- define "straightway.peers" -}}
{{- range $ordinal := until (int .Values.replicaCount) }}
{{- if $ordinal }},{{ end }}
{{- include "straightway.podHost" (list $ $ordinal) }}
{{- end }}
{{- end }}

{{/* The MiB of a size in Gi or Ti. */}}
{{- define "straightway.mebibytes" -}}
{{ mul (regexFind "[0-9]+" .) (hasSuffix "Ti" . | ternary 1048576 1024) }}
{{- end }}

{{/*
Leaves room for the file system and the data directory. It is no share such as "85%", because a volume
may be a folder on a larger disk.
*/}}
{{- define "straightway.cacheSize" -}}
{{- $mebibytes := include "straightway.mebibytes" .Values.persistence.size }}
{{- sub (div (mul $mebibytes 85) 100) 512 }}MiB
{{- end }}

{{/* A value as inline TOML. Helm's toToml would write 16 as 16.0, which is no integer. */}}
{{- define "straightway.toml" -}}
{{- $items := list }}
{{- if kindIs "map" . }}
  {{- range $key, $value := . }}
    {{- $items = append $items (printf "%q = %s" $key (include "straightway.toml" $value)) }}
  {{- end }}
  {{- printf "{ %s }" (join ", " $items) }}
{{- else if kindIs "slice" . }}
  {{- range . }}
    {{- $items = append $items (include "straightway.toml" .) }}
  {{- end }}
  {{- printf "[%s]" (join ", " $items) }}
{{- else }}
  {{- toRawJson . }}
{{- end }}
{{- end }}

{{/*
The address of the Ingress, if links would otherwise have the wrong scheme. Only then, because pods get links to that address too.
A trusted proxy names the scheme in each request.
*/}}
{{- define "straightway.publicUrl" -}}
{{- $ingress := .Values.ingress | default dict }}
{{- $endsTls := and $ingress.enabled $ingress.tlsSecret (not .Values.tls.existingSecret) }}
{{- if and $endsTls (not (.Values.config).trust_proxy) (not (hasPrefix "*" (toString $ingress.host))) }}https://{{ $ingress.host }}{{ end }}
{{- end }}

{{/* The text of straightway.toml. */}}
{{- define "straightway.config" -}}
{{- $config := .Values.config | default dict | deepCopy }}
{{- /* The log suggests the first host to clients. The node serves other names as before. */}}
{{- $service := printf "%s.%s.svc" (include "straightway.fullname" .) .Release.Namespace }}
{{- if ne (toString .Values.service.port) (include "straightway.listenerPort" .) }}
{{- $service = printf "%s:%v" $service .Values.service.port }}
{{- end }}
{{- $hosts := $config.host | default list }}
{{- if not (kindIs "slice" $hosts) }}
{{- $hosts = toString $hosts | splitList "," }}
{{- end }}
{{- $_ := set $config "host" (prepend $hosts $service) }}
{{- with $config.public_url | default (include "straightway.publicUrl" .) }}
{{- $_ := set $config "public_url" . }}
{{- end }}
{{- $reserved := list "listen" "listen_plain" "admin" "monitor" "s3" "cache" "data_dir" "token_file" "tls_cert" "tls_key"
  "drain_timeout" "cluster" "join" "cluster_listen" "cluster_advertise" "cluster_peers" "cluster_secret_file" -}}
size = {{ $config.size | default (include "straightway.cacheSize" .) | toJson }}
{{- range $key, $value := omit $config "size" }}
{{- if has $key $reserved }}
{{- fail (printf "config.%s is managed by the chart. Remove it, and see values.yaml for the chart's own values" $key) }}
{{- else if not (kindIs "invalid" $value) }}
{{ $key }} = {{ include "straightway.toml" $value }}
{{- end }}
{{- end }}
{{- end }}
