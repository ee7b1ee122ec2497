{{- $dashboard := .Values.grafanaDashboard | default dict }}
{{- if $dashboard.enabled -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "straightway.fullname" . }}-grafana
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- merge (dict) ($dashboard.labels | default (dict "grafana_dashboard" "1")) (include "straightway.labels" . | fromYaml) | toYaml | nindent 4 }}
  {{- with $dashboard.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
data:
  straightway.json: |
    {{- .Files.Get "files/grafana.json" | trim | nindent 4 }}
{{- end }}
