{{- $isCluster := gt (int .Values.replicaCount) 1 }}
{{- $tls := .Values.tls.existingSecret }}
{{- $port := empty $tls | ternary 8080 8443 }}
{{- if and $isCluster (not .Values.persistence.enabled) }}
{{- fail "a cluster needs persistence.enabled, because it stops for good when most members lose their data" }}
{{- end }}
{{- if and (not $isCluster) (gt (include "straightway.installedReplicas" . | int) 1) }}
{{- fail "this release has several pods, and a cluster cannot become a single node. Set replicaCount, or pass --reuse-values" }}
{{- end -}}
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
  selector:
    matchLabels:
      {{- include "straightway.selectorLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "straightway.labels" . | fromYaml) (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      annotations:
        checksum/config: {{ include "straightway.config" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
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
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [straightway]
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
            # A variable, so that commands in `kubectl exec` find the token too.
            - name: STRAIGHTWAY_TOKEN_FILE
              value: /etc/straightway/auth/token
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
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
          {{- range $key, $value := pick .Values "startupProbe" "livenessProbe" "readinessProbe" "resources" "securityContext" }}
          {{- if $value }}
          {{- dict $key $value | toYaml | nindent 10 }}
          {{- end }}
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/straightway}
            # `straightway import` may need a temporary file.
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/straightway/config, readOnly: true}
            - {name: auth, mountPath: /etc/straightway/auth, readOnly: true}
            {{- if $tls }}
            - {name: tls, mountPath: /etc/straightway/tls, readOnly: true}
            {{- end }}
            {{- range $index, $secret := .Values.secretMounts }}
            - {name: secret-{{ $index }}, mountPath: /etc/straightway/secrets/{{ $secret }}, readOnly: true}
            {{- end }}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- if not .Values.persistence.enabled }}
        - name: data
          emptyDir: {sizeLimit: {{ .Values.persistence.size }}}
        {{- end }}
        - name: tmp
          emptyDir: {}
        - name: config
          configMap: {name: {{ include "straightway.fullname" . }}}
        - name: auth
          secret: {secretName: {{ include "straightway.authSecret" . | quote }}}
        {{- if $tls }}
        - name: tls
          secret: {secretName: {{ quote $tls }}}
        {{- end }}
        {{- range $index, $secret := .Values.secretMounts }}
        - name: secret-{{ $index }}
          secret: {secretName: {{ quote $secret }}}
        {{- end }}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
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
