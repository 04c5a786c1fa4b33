{{/* The fleet that the values describe. Each takes the root context unless it says otherwise. */}}

{{/* JSON: each group's full name, and its values with the defaults. */}}
{{- define "reeve.groups" -}}
{{- $groups := dict -}}
{{- range $name, $overrides := .Values.groups -}}
{{- if $.Values.recovery }}{{ $name = printf "%s-r%d" $name (int $.Values.recovery) }}{{ end -}}
{{- $_ := set $groups $name (mergeOverwrite (deepCopy $.Values.database) (deepCopy $overrides)) -}}
{{- end -}}
{{- toJson $groups -}}
{{- end }}

{{/* Takes `name` and `replicas`. Prints the pods' host names, separated by spaces. */}}
{{- define "reeve.hosts" -}}
{{- range $ordinal := until (int .replicas) -}}
{{- if $ordinal }} {{ end }}{{ $.name }}-{{ $ordinal }}.{{ $.name }}.$(NAMESPACE).svc
{{- end -}}
{{- end }}

{{- define "reeve.nodeHosts" -}}
{{- include "reeve.hosts" (dict "name" "reeve-registry" "replicas" .Values.registry.nodes) -}}
{{- end }}

{{- define "reeve.memberHosts" -}}
{{- $hosts := list -}}
{{- range $name, $group := include "reeve.groups" . | fromJson -}}
{{- $hosts = append $hosts (include "reeve.hosts" (dict "name" $name "replicas" $group.members)) -}}
{{- end -}}
{{- join " " $hosts -}}
{{- end }}

{{/* The nodes' addresses, as clients take them. */}}
{{- define "reeve.nodes" -}}
{{- include "reeve.nodeHosts" . | replace "$(NAMESPACE)" .Release.Namespace | replace " " ":7400," }}:7400
{{- end }}

{{- define "reeve.consoleUrl" -}}
{{- .Values.console.url | default (printf "https://%s" (.Values.console.ingress.host | default "localhost:7402")) -}}
{{- end }}

{{/* A Job waits for an admin pod with the same digest, so that it never takes an old pod's result. */}}
{{- define "reeve.revision" -}}
{{- list .Chart.Version .Values | toJson | sha256sum -}}
{{- end }}

{{/* What the admin pod and the check both need to know. */}}
{{- define "reeve.fleetEnv" -}}
{{ include "reeve.apiEnv" . }}
- { name: REEVE_CLUSTER, value: {{ quote .Values.cluster }} }
- { name: REEVE_REGION, value: {{ quote .Values.region }} }
- { name: REEVE_ALLOW, value: {{ join "," .Values.allow | quote }} }
- name: REEVE_NODES
  value: >-
    {{- include "reeve.nodeHosts" . | replace " " "\n" | nindent 4 }}
- name: REEVE_MEMBERS
  value: >-
    {{- include "reeve.memberHosts" . | replace " " "\n" | nindent 4 }}
{{- with .Values.store }}
{{- if .url }}
{{- $options := .options | default list }}
{{- if .instanceRole }}{{ $options = prepend $options "--instance-role" }}{{ end }}
{{- with .s3Region }}{{ $options = concat (list "--s3-region" .) $options }}{{ end }}
{{- with .endpoint }}{{ $options = concat (list "--endpoint" .) $options }}{{ end }}
- { name: REEVE_STORE_URL, value: {{ quote .url }} }
- { name: REEVE_STORE_OPTIONS, value: {{ join " " $options | quote }} }
{{- end }}
{{- end }}
{{- if .Values.recovery }}
- { name: REEVE_RECOVERY, value: {{ int .Values.recovery | quote }} }
- { name: REEVE_RECOVERY_OPTIONS, value: {{ join " " .Values.recoveryOptions | quote }} }
{{- end }}
{{- end }}

{{- define "reeve.keyMounts" -}}
- { name: root-key, mountPath: /etc/reeve/key, readOnly: true }
- { name: store, mountPath: /etc/reeve/store, readOnly: true }
{{- end }}

{{- define "reeve.keyVolumes" -}}
# Optional, so that a missing Secret gives a message, and not a pod that never starts.
- name: root-key
  secret: { secretName: {{ quote .Values.rootKeySecret }}, optional: true, defaultMode: 288 } # 0440
- name: store
  secret: { secretName: {{ quote .Values.store.secret }}, optional: true, defaultMode: 288 }
{{- end }}
