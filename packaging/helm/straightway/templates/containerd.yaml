{{- $containerd := .Values.containerd | default dict }}
{{- if $containerd.enabled -}}
{{- $name := include "straightway.fullname" . }}
{{- $path := $containerd.configPath | default "/etc/containerd/certs.d" }}
{{- $labels := include "straightway.componentLabels" (list . "containerd") -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "straightway.fullname" . }}-containerd
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "straightway.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- $labels | nindent 6 }}
  updateStrategy:
    rollingUpdate: {maxUnavailable: 25%}
  template:
    metadata:
      labels:
        {{- merge (fromYaml $labels) (.Values.podLabels | default dict) | toYaml | nindent 8 }}
    spec:
      # These variables have the Service's address. containerd cannot resolve its name.
      enableServiceLinks: true
      automountServiceAccountToken: false
      {{- with .Values.serviceAccount.name }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      containers:
        - name: containerd
          {{- include "straightway.image" . | nindent 10 }}
          command:
            {{- include "straightway.script" (list . "containerd") | nindent 12 }}
          args: {{ dig "registries" (list "docker.io") $containerd | toJson }}
          workingDir: /
          env:
            - {name: RELEASE, value: {{ printf "%s.%s" $name .Release.Namespace | quote }}}
            - {name: CONFIG_PATH, value: {{ quote $path }}}
            - {name: MIRROR_URL, value: {{ $containerd.url | default "" | quote }}}
            - {name: MIRROR_CA, value: {{ $containerd.ca | default "" | quote }}}
            - {name: SCHEME, value: {{ include "straightway.scheme" . }}}
            - {name: ADDRESS_VARIABLE, value: {{ upper $name | replace "-" "_" }}_SERVICE_HOST}
            - {name: PORT, value: {{ quote .Values.service.port }}}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ include "straightway.scriptResources" . }}
          securityContext:
            runAsUser: 0
            runAsGroup: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            seccompProfile: {type: RuntimeDefault}
            # For files that belong to another user than root.
            capabilities: {drop: [ALL], add: [CHOWN, DAC_OVERRIDE, FOWNER]}
          volumeMounts:
            - {name: hosts, mountPath: {{ quote $path }}}
      volumes:
        - name: hosts
          hostPath: {path: {{ quote $path }}, type: DirectoryOrCreate}
      nodeSelector: {{ merge (dict "kubernetes.io/os" "linux") ($containerd.nodeSelector | default dict) | toJson }}
      tolerations: {{ dig "tolerations" (list (dict "operator" "Exists")) $containerd | toJson }}
      {{- range $key, $value := pick .Values "imagePullSecrets" "priorityClassName" }}
      {{- if $value }}
      {{- dict $key $value | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
{{- end }}
