{{/* Parts that all pods share. Each takes the root context unless it says otherwise. */}}

{{- define "reeve.labels" -}}
app.kubernetes.io/part-of: reeve
{{- if not .Values.kustomize }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}
{{- end }}

{{- define "reeve.image" -}}
{{- $tag := .Values.image.tag -}}
{{- if not (kindIs "string" $tag) }}{{ $tag = toString (int64 $tag) }}{{ end -}}
{{- if .Values.kustomize }}reeve{{ else }}{{ .Values.image.repository }}:{{ $tag | default .Chart.AppVersion }}{{ end -}}
{{- end }}

{{/* Takes `name`, `pod` (its values), `emptyDirs` (names, separated by commas) and optionally `annotations`. */}}
{{- define "reeve.podMetadata" -}}
{{- $labels := dict "app.kubernetes.io/name" .name "app.kubernetes.io/part-of" "reeve" -}}
{{- $annotations := dict "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" .emptyDirs -}}
labels:
  {{- merge $labels (.pod.podLabels | default dict) | toYaml | nindent 2 }}
annotations:
  {{- merge (dict) (.annotations | default dict) (.pod.podAnnotations | default dict) $annotations | toYaml | nindent 2 }}
{{- end }}

{{- define "reeve.podSecurity" -}}
enableServiceLinks: false
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # Otherwise every start would make keys and data directories readable by the group, and they would be refused.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- end }}

{{- define "reeve.containerSecurity" -}}
{{- if not .Values.kustomize -}}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{ end -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* Takes a pod's values. */}}
{{- define "reeve.placement" -}}
{{- range $key, $value := pick . "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ dict $key $value | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{- define "reeve.apiEnv" -}}
- name: NAMESPACE
  valueFrom:
    fieldRef: { fieldPath: metadata.namespace }
- { name: REEVE_KUBERNETES_API, value: "https://kubernetes.default.svc" }
{{- end }}

{{/* Takes a list, and prints its items, if it has any. */}}
{{- define "reeve.items" -}}
{{- with . }}{{ toYaml . }}{{ end -}}
{{- end }}

{{/* Takes `root` and `name`. The account may have a cloud role. */}}
{{- define "reeve.serviceAccount" -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .name }}
  labels:
    {{- include "reeve.labels" .root | nindent 4 }}
  {{- with merge (dict) (.annotations | default dict) .root.Values.serviceAccountAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}

{{/* Takes `root`, `name` and optionally `annotations`. Binds the Role of that name to the account of that name. */}}
{{- define "reeve.roleBinding" -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .name }}
  labels:
    {{- include "reeve.labels" .root | nindent 4 }}
  {{- with .annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .name }} }
subjects:
  - { kind: ServiceAccount, name: {{ .name }} }
{{- end }}

{{/* Takes `root` and `name`. */}}
{{- define "reeve.invitations" -}}
# The admin pod fills it.
apiVersion: v1
kind: Secret
metadata:
  name: {{ .name }}-invitations
  labels:
    {{- include "reeve.labels" .root | nindent 4 }}
{{- end }}
