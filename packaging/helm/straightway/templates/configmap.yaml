apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "straightway.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "straightway.labels" . | nindent 4 }}
data:
  straightway.toml: |
    {{- include "straightway.config" . | nindent 4 }}
