{{- $ingress := .Values.ingress | default dict }}
{{- if $ingress.enabled -}}
{{- $host := required "ingress.enabled needs ingress.host, the name by which clients reach the mirror" $ingress.host -}}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "straightway.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "straightway.labels" . | nindent 4 }}
  {{- with $ingress.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $ingress.tlsSecret }}
  tls:
    - hosts: [{{ quote $host }}]
      secretName: {{ quote . }}
  {{- end }}
  rules:
    - host: {{ quote $host }}
      http:
        paths:
          # The whole host, because registry clients need /v2/ at its root.
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ include "straightway.fullname" . }}
                port: {name: {{ include "straightway.scheme" . }}}
{{- end }}
