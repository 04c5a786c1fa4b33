{{/* Gives a Job the fleet's file, its secrets and its migrations. Each takes the root context unless it says otherwise. */}}

{{/* Takes `root`, `name` and optionally `annotations`. */}}
{{- define "reeve.fleetConfigMap" -}}
{{- with .root.Values.fleet.file }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $.name }}
  labels:
    {{- include "reeve.labels" $.root | nindent 4 }}
  {{- with $.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
data:
  fleet.yaml: {{ ternary . (toYaml .) (kindIs "string" .) | toJson }}
{{- end }}
{{- end }}

{{- define "reeve.fleetInputs" -}}
{{- with .Values.fleet.options }}
args: {{ toJson . }}
{{- end }}
{{- /* Optional, so that `reeve apply` names the line that needs a missing Secret. */}}
{{- with .Values.fleet.secrets }}
envFrom:
  {{- range . }}
  - secretRef: { name: {{ quote . }}, optional: true }
  {{- end }}
{{- end }}
{{- end }}

{{- define "reeve.fleetMode" -}}
{{- if or .Values.fleet.image .Values.fleet.file -}}
- { name: REEVE_FLEET, value: {{ ternary "file" "image" (empty .Values.fleet.image) }} }
{{- end }}
{{- end }}

{{- define "reeve.fleetMounts" -}}
- { name: fleet, mountPath: /fleet }
{{- if .Values.fleet.file }}
- { name: fleet-file, mountPath: /etc/reeve/fleet, readOnly: true }
{{- end }}
{{- range $index, $secret := .Values.fleet.secrets }}
- { name: fleet-secret-{{ $index }}, mountPath: /run/secrets/{{ $secret }}, readOnly: true }
{{- end }}
{{- end }}

{{/* Takes `root`, and the ConfigMap's `name`. */}}
{{- define "reeve.fleetVolumes" -}}
- name: fleet
  emptyDir: {}
{{- if .root.Values.fleet.file }}
- name: fleet-file
  configMap: { name: {{ .name }} }
{{- end }}
{{- range $index, $secret := .root.Values.fleet.secrets }}
- name: fleet-secret-{{ $index }}
  secret: { secretName: {{ quote $secret }}, optional: true, defaultMode: 288 } # 0440
{{- end }}
{{- end }}

{{- define "reeve.copyContainer" -}}
{{- if .Values.fleet.image }}
# Not an init container, because Helm does not print their logs.
- name: copy
  image: {{ quote .Values.fleet.image }}
  workingDir: /fleet
  command:
    - sh
    - -c
    - |
      status=0
      while [ "$#" -gt 0 ]; do
        mkdir -p "./$1" && cp -RL "$2/." "./$1" || status=1
        shift 2
      done
      echo "$status" >.copying && mv .copying .copied && exit "$status"
    - copy
    {{- range $to, $from := .Values.fleet.copy }}
    - {{ toJson $to }}
    - {{ toJson $from }}
    {{- end }}
  {{- include "reeve.jobContainer" . | nindent 2 }}
  volumeMounts:
    - { name: fleet, mountPath: /fleet }
{{- end }}
{{- end }}
