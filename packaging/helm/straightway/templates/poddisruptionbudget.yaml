{{- if and .Values.podDisruptionBudget.enabled (gt (int .Values.replicaCount) 1) -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "straightway.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "straightway.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "straightway.selectorLabels" . | nindent 6 }}
{{- end }}
