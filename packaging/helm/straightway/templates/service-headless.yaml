apiVersion: v1
kind: Service
metadata:
  name: {{ include "straightway.fullname" . }}-headless
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "straightway.labels" . | nindent 4 }}
    app.kubernetes.io/component: headless
spec:
  clusterIP: None
  # Members become ready only after they have found each other.
  publishNotReadyAddresses: true
  selector:
    {{- include "straightway.selectorLabels" . | nindent 4 }}
  ports:
    - name: monitor
      port: 8084
      targetPort: monitor
