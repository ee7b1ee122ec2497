{{/* Decisions that depend on the installed release. With `helm template` and Argo CD, lookup finds nothing. */}}

{{/* Not empty if this revision makes a cluster of a single node. */}}
{{- define "straightway.isGrowing" -}}
{{- if gt (int .Values.replicaCount) 1 }}
{{- $first := lookup "v1" "Pod" .Release.Namespace (printf "%s-0" (include "straightway.fullname" .)) }}
{{- if or .Values.growFromOne (and $first (not (contains "--cluster-peers=" (toJson $first.spec)))) }}true{{ end }}
{{- end }}
{{- end }}

{{/* Refuses values before Helm changes any object. */}}
{{- define "straightway.guards" -}}
{{- $name := include "straightway.fullname" . }}
{{- $isCluster := gt (int .Values.replicaCount) 1 }}
{{- $wanted := .Values.persistence }}
{{- if and $isCluster (not $wanted.enabled) }}
  {{- fail "a cluster needs persistence.enabled, because it stops for good when most members lose their data" }}
{{- end }}
{{- with (lookup "apps/v1" "StatefulSet" .Release.Namespace $name).spec }}
  {{- if and (not $isCluster) (gt (int .replicas) 1) }}
    {{- fail "this release has several pods, and a cluster cannot become a single node. Set replicaCount, or pass --reuse-values" }}
  {{- end }}
  {{- if ne (empty .volumeClaimTemplates) (not $wanted.enabled) }}
    {{- fail "Kubernetes refuses a change of persistence.enabled. Keep its value, or install a new release" }}
  {{- end }}
  {{- with .volumeClaimTemplates }}
    {{- $claim := (first .).spec }}
    {{- $size := $claim.resources.requests.storage }}
    {{- if ne (include "straightway.mebibytes" $size) (include "straightway.mebibytes" $wanted.size) }}
      {{- $steps := printf "expand each claim, run `kubectl delete statefulset %s --cascade=orphan`, and upgrade again" $name }}
      {{- fail (printf "Kubernetes refuses a change of persistence.size from %s. To enlarge the volumes, %s" $size $steps) }}
    {{- end }}
    {{- if and $wanted.storageClass (ne ($claim.storageClassName | default "") $wanted.storageClass) }}
      {{- fail "Kubernetes refuses a change of persistence.storageClass. Keep its value, or install a new release" }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
