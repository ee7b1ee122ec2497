{{- if .Values.serviceMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "straightway.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- merge (dict) (.Values.serviceMonitor.labels | default dict) (include "straightway.labels" . | fromYaml) | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "straightway.selectorLabels" . | nindent 6 }}
      app.kubernetes.io/component: headless
  endpoints:
    - port: monitor
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      relabelings:
        # The rules in docs/alerts.yml expect this job.
        - {action: replace, targetLabel: job, replacement: straightway}
        # A pod keeps its name across restarts, but not its address.
        - {action: replace, targetLabel: instance, sourceLabels: [namespace, pod], separator: /}
{{- end }}
