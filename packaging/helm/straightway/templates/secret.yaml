{{- if not .Values.auth.existingSecret }}
{{- $name := include "straightway.authSecret" . }}
{{- $installed := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict -}}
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
