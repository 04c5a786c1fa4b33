{{/* Takes `root`, `name`, `hooks`, `account` and `emptyDirs`. Prints a Job without its containers and volumes. */}}
{{- define "reeve.job" -}}
{{- $pod := pick .root.Values.admin "podLabels" -}}
{{- $annotations := dict "reeve/revision" (include "reeve.revision" .root) -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .name }}
  labels:
    {{- include "reeve.labels" .root | nindent 4 }}
  annotations:
    helm.sh/hook: {{ .hooks }}
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-succeeded,hook-failed
spec:
  backoffLimit: 0
  template:
    metadata:
      {{- include "reeve.podMetadata" (dict "name" .account "pod" $pod "annotations" $annotations "emptyDirs" .emptyDirs) | nindent 6 }}
    spec:
      serviceAccountName: {{ .account }}
      restartPolicy: Never
      {{- include "reeve.podSecurity" .root | nindent 6 }}
      {{- include "reeve.placement" .root.Values.admin | nindent 6 }}
{{- end }}

{{/* What all the Jobs' containers have. The end of a failed one's log then also shows in `kubectl describe`. */}}
{{- define "reeve.jobContainer" -}}
terminationMessagePolicy: FallbackToLogsOnError
resources:
  {{- toYaml .Values.fleet.resources | nindent 2 }}
{{ include "reeve.containerSecurity" . }}
{{- end }}
