{{- /* Pods of earlier charts mount this ConfigMap, and must find it unchanged until an upgrade has replaced them all. */}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (include "straightway.fullname" .) -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "straightway.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "straightway.labels" . | nindent 4 }}
  annotations:
    kubernetes.io/description: Only for pods of earlier charts. A pod's present settings are in its annotation straightway/config.
    # Argo CD has no lookup, so it must wait for the new pods before it writes this.
    argocd.argoproj.io/sync-wave: "1"
data:
  {{- $installed.data | default (dict "straightway.toml" (include "straightway.config" .)) | toYaml | nindent 2 }}
