{{- $name := printf "%s-auth" (include "straightway.fullname" .) }}
{{- $secret := lookup "v1" "Secret" .Release.Namespace $name }}
{{- $isOfRelease := eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $secret) .Release.Name }}
{{- $isOfChart := regexMatch (printf "^%s-[0-9]" .Chart.Name) (dig "metadata" "labels" "helm.sh/chart" "" $secret) }}
{{- /* A generated Secret outlives a change to auth.existingSecret, because the old pods need it to restart. */}}
{{- if or (not .Values.auth.existingSecret) (and $isOfRelease $isOfChart) }}
{{- $installed := $secret.data | default dict -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "straightway.labels" . | nindent 4 }}
type: Opaque
data:
  {{- range list "token" "cluster-secret" }}
  {{ . }}: {{ get $installed . | default (randAlphaNum 48 | b64enc) | quote }}
  {{- end }}
{{- end }}
