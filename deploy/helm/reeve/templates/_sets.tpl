{{/* Parts of the StatefulSets. */}}

{{/* Takes `root` and `name`. */}}
{{- define "reeve.budget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote .name }}
  labels:
    {{- include "reeve.labels" .root | nindent 4 }}
spec:
  maxUnavailable: 1
  # Otherwise corrected values could not replace the pods of a set that crashes.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: { app.kubernetes.io/name: {{ quote .name }} }
{{- end }}

{{/* Takes `name` and `pod`. */}}
{{- define "reeve.spread" -}}
{{- if .pod.oneNodeEach -}}
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels: { app.kubernetes.io/name: {{ quote .name }} }
{{ end -}}
topologySpreadConstraints:
  {{- range list "topology.kubernetes.io/zone" (ternary "" "kubernetes.io/hostname" .pod.oneNodeEach) | compact }}
  - maxSkew: 1
    topologyKey: {{ . }}
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: { app.kubernetes.io/name: {{ quote $.name }} }
  {{- end }}
{{- end }}

{{/* Takes a `volume`. Kubernetes refuses any change to these templates, so they must stay as they are in every release. */}}
{{- define "reeve.claimTemplates" -}}
volumeClaimTemplates:
  - metadata:
      name: data
      labels: { app.kubernetes.io/part-of: reeve }
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .storageClass }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests: { storage: {{ .size }} }
{{- end }}
