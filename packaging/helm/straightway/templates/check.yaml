{{- /*
Refuses a revision before it reaches the StatefulSet. A rollout that halts is not enough, because it has stopped a single node by then,
and because Kubernetes may recreate an evicted pod from the new revision. A rollback renders no template, so only a hook can refuse it.
*/}}
{{- $check := .Values.check | default dict }}
{{- if dig "enabled" true $check }}
{{- $count := int .Values.replicaCount -}}
apiVersion: batch/v1
kind: Job
metadata:
  # With a hash, because `kubectl apply` cannot change a Job.
  name: {{ include "straightway.fullname" . | trunc 48 }}-check-{{ list .Values .Chart | toJson | sha256sum | trunc 8 }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "straightway.labels" . | nindent 4 }}
  annotations:
    # Argo CD would run pre-upgrade before its first sync too, when the Secrets may not exist yet.
    helm.sh/hook: pre-rollback{{ if or .Release.IsUpgrade $check.everySync }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 280
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        {{- /* The proxy of a service mesh would keep the Job from ending. */}}
        {{- $labels := set (include "straightway.componentLabels" (list . "check") | fromYaml) "sidecar.istio.io/inject" "false" }}
        {{- merge $labels (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      annotations:
        linkerd.io/inject: disabled
        {{- dict "straightway/config" (include "straightway.config" .) | toYaml | nindent 8 }}
    spec:
      restartPolicy: Never
      enableServiceLinks: false
      automountServiceAccountToken: false
      {{- with .Values.serviceAccount.name }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      securityContext: {{ toJson .Values.podSecurityContext }}
      containers:
        - name: straightway
          {{- include "straightway.image" . | nindent 10 }}
          command:
            {{- include "straightway.script" (list . "monitor" "check") | nindent 12 }}
          # Three pods, because one may be down.
          args:
            {{- range until 3 }}
            - {{ include "straightway.podHost" (list $ (add . (eq $count 1 | ternary 0 $count))) | quote }}
            {{- end }}
          workingDir: /
          env:
            {{- include "straightway.env" . | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ include "straightway.scriptResources" . }}
          securityContext: {{ toJson .Values.securityContext }}
          volumeMounts:
            {{- include "straightway.mounts" . | nindent 12 }}
      volumes:
        {{- if contains `"name":"data"` (toJson .Values.volumeMounts) }}
        # In place of the claim, which belongs to the node.
        - {name: data, emptyDir: {}}
        {{- end }}
        {{- range include "straightway.volumes" . | fromYamlArray }}
        {{- /* Helm generates this Secret only after the hook. */}}
        {{- if and (eq .name "auth") (not $.Values.auth.existingSecret) }}
        {{- $_ := set .secret "optional" true }}
        {{- end }}
        - {{ toJson . }}
        {{- end }}
      {{- range $key, $value := pick .Values "imagePullSecrets" "priorityClassName" "nodeSelector" "tolerations" }}
      {{- if $value }}
      {{- dict $key $value | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      affinity: {{ pick (.Values.affinity | default dict) "nodeAffinity" | toJson }}
{{- end }}
