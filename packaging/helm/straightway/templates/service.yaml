apiVersion: v1
kind: Service
metadata:
  name: {{ include "straightway.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "straightway.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- range $key, $value := pick .Values.service "type" "clusterIP" "externalTrafficPolicy" "loadBalancerSourceRanges" }}
  {{- if $value }}
  {{- dict $key $value | toYaml | nindent 2 }}
  {{- end }}
  {{- end }}
  selector:
    {{- include "straightway.selectorLabels" . | nindent 4 }}
  ports:
    - name: {{ include "straightway.scheme" . }}
      port: {{ .Values.service.port }}
      targetPort: {{ include "straightway.scheme" . }}
      {{- with .Values.service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
    {{- with .Values.service.s3Port }}
    - name: s3
      port: {{ . }}
      targetPort: s3
    {{- end }}
