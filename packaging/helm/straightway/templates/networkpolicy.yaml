{{- $policy := .Values.networkPolicy | default dict }}
{{- if $policy.enabled -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "straightway.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "straightway.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "straightway.selectorLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "straightway.selectorLabels" . | nindent 14 }}
    # HTTP, HTTPS and S3 in any case, because the policy also covers the pods of other revisions.
    - ports:
        - {port: 8080, protocol: TCP}
        - {port: 8443, protocol: TCP}
        - {port: 8085, protocol: TCP}
      {{- with $policy.clients }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports:
        - {port: 8084, protocol: TCP}
      {{- with $policy.monitoring }}
      from:
        - podSelector:
            matchLabels:
              {{- include "straightway.componentLabels" (list $ "check") | nindent 14 }}
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
