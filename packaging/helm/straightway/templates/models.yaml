{{- /* The list is no part of the pods, so a change restarts nothing. scripts/models.sh reads it. */}}
{{- if .Values.models -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "straightway.fullname" . }}-models
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "straightway.labels" . | nindent 4 }}
data:
  {{- $files := dict }}
  {{- range .Values.models }}
    {{- $model := kindIs "string" . | ternary (dict "name" .) . }}
    {{- $lines := empty $model.withNeeded | ternary "" "--with-needed\n" }}
    {{- range $flag, $values := pick $model "include" "exclude" "platform" }}
      {{- range $values }}
        {{- $lines = printf "%s--%s=%s\n" $lines $flag . }}
      {{- end }}
    {{- end }}
    {{- $lines = printf "%s--\n%s\n" $lines $model.name }}
    {{- $_ := set $files (sha256sum $lines | trunc 16) $lines }}
  {{- end }}
  {{- toYaml $files | nindent 2 }}
{{- end }}
