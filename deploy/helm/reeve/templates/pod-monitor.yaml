{{- if .Values.podMonitor.enabled }}
{{- $groups := include "reeve.groups" . | fromJson | keys | sortAlpha }}
{{- range $name, $sets := dict "reeve-registry" (list "reeve-registry") "reeve-agent" $groups }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels:
    {{- merge (include "reeve.labels" $ | fromYaml) $.Values.podMonitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchExpressions:
      - { key: app.kubernetes.io/name, operator: In, values: {{ toJson $sets }} }
  podMetricsEndpoints:
    - port: http
      relabelings:
        # The alert rules expect one job for each cluster's nodes, with a name that begins with reeve-registry.
        - { action: replace, targetLabel: job, replacement: {{ $name }}-{{ $.Release.Namespace }} }
        # A pod's address changes when it is replaced.
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
{{- end }}
{{- end }}
