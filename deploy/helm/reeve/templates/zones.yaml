{{- if .Values.zonesFromNodes -}}
# Lets the admin pod read the zone of each member's node. The name is cluster-wide, so it has the namespace in it.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: reeve-{{ .Release.Namespace }}-zones
  labels:
    {{- include "reeve.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: reeve-{{ .Release.Namespace }}-zones
  labels:
    {{- include "reeve.labels" . | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: reeve-{{ .Release.Namespace }}-zones }
subjects:
  - kind: ServiceAccount
    name: reeve-admin
    {{- /* Kustomize sets the overlay's namespace. */}}
    {{- if not .Values.kustomize }}
    namespace: {{ quote .Release.Namespace }}
    {{- end }}
{{- end }}
