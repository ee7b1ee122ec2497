{{/* The parts that several pods or containers share. */}}

{{- define "straightway.image" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{- define "straightway.env" -}}
# A variable, so that commands in `kubectl exec` find the token too.
- name: STRAIGHTWAY_TOKEN_FILE
  value: /etc/straightway/auth/token
{{- with .Values.env }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "straightway.mounts" -}}
- {name: config, mountPath: /etc/straightway/config, readOnly: true}
- {name: auth, mountPath: /etc/straightway/auth, readOnly: true}
{{- with .Values.tls.existingSecret }}
- {name: tls, mountPath: /etc/straightway/tls, readOnly: true}
{{- end }}
{{- range $index, $secret := .Values.secretMounts }}
- {name: secret-{{ $index }}, mountPath: /etc/straightway/secrets/{{ $secret }}, readOnly: true}
{{- end }}
{{- with .Values.volumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The settings are an annotation of the pod, so no later revision can change or delete them. */}}
{{- define "straightway.volumes" -}}
- name: config
  downwardAPI:
    items:
      - path: straightway.toml
        fieldRef: {apiVersion: v1, fieldPath: "metadata.annotations['straightway/config']"}
- name: auth
  secret: {secretName: {{ include "straightway.authSecret" . | quote }}}
{{- with .Values.tls.existingSecret }}
- name: tls
  secret: {secretName: {{ quote . }}}
{{- end }}
{{- range $index, $secret := .Values.secretMounts }}
- name: secret-{{ $index }}
  secret: {secretName: {{ quote $secret }}}
{{- end }}
{{- with .Values.volumes }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* A command that runs files of scripts/. Takes a list of the context and their names. Values never become part of the script. */}}
{{- define "straightway.script" -}}
{{- $text := "" }}
{{- range rest . }}
{{- $text = print $text ((first $).Files.Get (printf "scripts/%s.sh" .)) }}
{{- end }}
{{- list "/bin/sh" "-c" $text (last .) | toYaml }}
{{- end }}

{{- define "straightway.scriptResources" -}}
{{- $default := dict "requests" (dict "cpu" "10m" "memory" "32Mi") "limits" (dict "cpu" "1" "memory" "512Mi") }}
{{- .Values.scriptResources | default $default | toJson }}
{{- end }}

{{/* Labels for pods that are no nodes, which the Services and the budget must not select. Takes a list of the context and a name. */}}
{{- define "straightway.componentLabels" -}}
app.kubernetes.io/name: {{ printf "%s-%s" (include "straightway.name" (first .) | trunc 52) (last .) | quote }}
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}
