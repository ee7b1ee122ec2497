{{- $isCluster := gt (int .Values.replicaCount) 1 }}
{{- $tls := .Values.tls.existingSecret }}
{{- $port := include "straightway.listenerPort" . }}
{{- $probes := pick .Values "startupProbe" "livenessProbe" "readinessProbe" }}
{{- if and .Values.readinessProbe (include "straightway.isGrowing" .) }}
{{- $command := concat (include "straightway.script" (list . "monitor" "growing") | fromYamlArray) (include "straightway.peers" . | splitList ",") }}
{{- $timing := omit .Values.readinessProbe "httpGet" "tcpSocket" "grpc" "exec" }}
{{- $_ := set $probes "readinessProbe" (merge (dict "exec" (dict "command" $command) "timeoutSeconds" 15) $timing) }}
{{- end }}
{{- include "straightway.guards" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "straightway.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "straightway.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ include "straightway.fullname" . }}-headless
  # No member becomes ready alone. A single node has this policy too, because it cannot be changed later.
  podManagementPolicy: Parallel
  # Without this, Kubernetes adds `partition: 0`, and then recreates every evicted pod from the revision on which a rollout has halted.
  updateStrategy: {type: RollingUpdate}
  selector:
    matchLabels:
      {{- include "straightway.selectorLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "straightway.labels" . | fromYaml) (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      annotations:
        {{- $annotations := dict "straightway/config" (include "straightway.config" .) }}
        {{- $defaults := dict "kubectl.kubernetes.io/default-container" "straightway" }}
        {{- merge $annotations (.Values.podAnnotations | default dict) $defaults | toYaml | nindent 8 }}
    spec:
      # Service links would define STRAIGHTWAY_* variables, which the node reads as settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      {{- with .Values.serviceAccount.name }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      containers:
        - name: straightway
          {{- include "straightway.image" . | nindent 10 }}
          command:
            {{- include "straightway.script" (list . "start") | nindent 12 }}
          args:
            - serve
            - --config=/etc/straightway/config/straightway.toml
            - --cache=/var/lib/straightway/straightway.cache
            - --listen=:{{ $port }}
            - --monitor=:8084
            {{- if .Values.service.s3Port }}
            - --s3=:8085
            {{- end }}
            # The rest of the grace period is for the preStop hook and for closing the cache.
            - --drain-timeout={{ sub .Values.terminationGracePeriodSeconds 15 }}s
            {{- if $tls }}
            - --tls-cert=/etc/straightway/tls/tls.crt
            - --tls-key=/etc/straightway/tls/tls.key
            # For commands in `kubectl exec`.
            - --listen-plain=127.0.0.1:8080
            {{- end }}
            {{- if $isCluster }}
            - --cluster-peers={{ include "straightway.peers" . }}
            - --cluster-secret-file=/etc/straightway/auth/cluster-secret
            {{- end }}
          env:
            {{- include "straightway.env" . | nindent 12 }}
          ports:
            - {name: {{ include "straightway.scheme" . }}, containerPort: {{ $port }}, protocol: TCP}
            - {name: monitor, containerPort: 8084, protocol: TCP}
            {{- if .Values.service.s3Port }}
            - {name: s3, containerPort: 8085, protocol: TCP}
            {{- end }}
            - {name: discovery, containerPort: 8082, protocol: TCP}
            - {name: cluster, containerPort: 8082, protocol: UDP}
            - {name: heartbeat, containerPort: 8083, protocol: UDP}
          lifecycle:
            # The node refuses connections after SIGTERM, so the machines must first drop it from the Service.
            preStop:
              exec:
                command: [sleep, "5"]
          terminationMessagePolicy: FallbackToLogsOnError
          {{- range $key, $value := merge $probes (pick .Values "resources" "securityContext") }}
          {{- if $value }}
          {{- dict $key $value | toYaml | nindent 10 }}
          {{- end }}
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/straightway}
            # `straightway import` may need a temporary file. An emptyDir would make `kubectl drain` refuse the pod.
            - {name: data, mountPath: /tmp, subPath: tmp}
            {{- include "straightway.mounts" . | nindent 12 }}
        {{- if .Values.models }}
        # Not a Job, because a keep needs the admin listener, which only the pod itself can reach.
        - name: models
          {{- include "straightway.image" . | nindent 10 }}
          command:
            {{- include "straightway.script" (list . "monitor" "models") | nindent 12 }}
          args: [/etc/straightway/models]
          workingDir: /
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {apiVersion: v1, fieldPath: metadata.name}}
            {{- include "straightway.env" . | nindent 12 }}
          resources: {{ include "straightway.scriptResources" . }}
          securityContext: {{ toJson .Values.securityContext }}
          volumeMounts:
            - {name: straightway-models, mountPath: /etc/straightway/models, readOnly: true}
            {{- include "straightway.mounts" . | nindent 12 }}
        {{- end }}
      volumes:
        {{- if .Values.models }}
        # Optional, so that the pod can restart after an upgrade has removed the list.
        - name: straightway-models
          configMap: {name: {{ include "straightway.fullname" . }}-models, optional: true}
        {{- end }}
        {{- if not .Values.persistence.enabled }}
        - name: data
          emptyDir: {sizeLimit: {{ .Values.persistence.size }}}
        {{- end }}
        {{- include "straightway.volumes" . | nindent 8 }}
      {{- range $key, $value := pick .Values "imagePullSecrets" "priorityClassName" "nodeSelector" "tolerations" "topologySpreadConstraints" }}
      {{- if $value }}
      {{- dict $key $value | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      affinity:
        {{- with .Values.affinity }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if not (hasKey (.Values.affinity | default dict) "podAntiAffinity") }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "straightway.selectorLabels" . | nindent 20 }}
        {{- end }}
  {{- if .Values.persistence.enabled }}
  # Immutable, so it has no labels with a version.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
  {{- end }}
