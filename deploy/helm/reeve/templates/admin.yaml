{{- $admin := .Values.admin -}}
{{- $own := dict "root" $ "name" "reeve-admin" -}}
{{- $invitations := list "reeve-registry-invitations" -}}
{{- range $name, $_ := include "reeve.groups" . | fromJson -}}
{{- $invitations = append $invitations (printf "%s-invitations" $name) -}}
{{- end -}}
{{- if not .Values.kustomize }}{{ $invitations = append $invitations "reeve-apply-invitations" }}{{ end -}}
{{- $applications := list -}}
{{- range $name, $one := .Values.applications -}}
{{- $secret := $one.secret | default (printf "reeve-%s" $name) -}}
{{- $applications = append $applications (dict "name" $name "namespace" $one.namespace "secret" $secret "serviceAccount" ($one.serviceAccount | default "")) -}}
{{- if not $one.serviceAccount }}{{ $invitations = append $invitations (printf "reeve-pool-%s-invitations" $name) }}{{ end -}}
{{- end -}}
{{- $pods := list -}}
{{- range printf "%s %s" (include "reeve.nodeHosts" .) (include "reeve.memberHosts" .) | splitList " " -}}
{{- $pods = append $pods (splitList "." . | first) -}}
{{- end -}}
{{ include "reeve.serviceAccount" $own }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: reeve-admin
  labels:
    {{- include "reeve.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: {{ toJson $invitations }}
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [reeve-state]
    verbs: [get, patch]
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list]
  {{- /* Without names for kustomize, whose overlays add pods. */}}
  - apiGroups: [""]
    resources: [pods]
    {{- if not .Values.kustomize }}
    resourceNames: {{ toJson $pods }}
    {{- end }}
    verbs: [patch]
  - apiGroups: [""]
    resources: [pods/eviction]
    {{- if not .Values.kustomize }}
    resourceNames: {{ toJson $pods }}
    {{- end }}
    verbs: [create]
---
{{ include "reeve.roleBinding" $own }}
---
# The admin pod records the fleet's shape here, and the chart's check compares new values with it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: reeve-state
  labels:
    {{- include "reeve.labels" . | nindent 4 }}
  {{- if not .Values.kustomize }}
  annotations:
    helm.sh/resource-policy: keep
  {{- end }}
---
# Gives the pod its host name, for the temporary registry node of a recovery.
apiVersion: v1
kind: Service
metadata:
  name: reeve-admin
  labels:
    {{- include "reeve.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: reeve-admin }
  ports:
    - { name: api, port: 7400 }
    - { name: peer, port: 7401 }
---
# Creates the cluster, invites the other pods and replaces outdated ones. They keep running and fail over without it.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: reeve-admin
  labels:
    {{- include "reeve.labels" . | nindent 4 }}
spec:
  serviceName: reeve-admin
  replicas: 1
  # So that a pod that is not ready can still be updated.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app.kubernetes.io/name: reeve-admin }
  template:
    metadata:
      {{- include "reeve.podMetadata" (dict "name" "reeve-admin" "pod" $admin "emptyDirs" "tmp") | nindent 6 }}
    spec:
      serviceAccountName: reeve-admin
      {{- include "reeve.podSecurity" . | nindent 6 }}
      {{- include "reeve.placement" $admin | nindent 6 }}
      containers:
        - name: admin
          image: {{ include "reeve.image" . | quote }}
          command: [/usr/local/lib/reeve/admin.sh]
          env:
            {{- include "reeve.fleetEnv" . | nindent 12 }}
            - { name: REEVE_LEASE, value: {{ quote .Values.lease }} }
            {{- if .Values.updates.paused }}
            - { name: REEVE_UPDATES_PAUSED, value: "true" }
            {{- end }}
            {{- if .Values.updates.discardUnloggedRows }}
            - { name: REEVE_DISCARD_UNLOGGED_ROWS, value: "true" }
            {{- end }}
            {{- with $applications }}
            - { name: REEVE_APPLICATIONS, value: {{ toJson . | quote }} }
            {{- end }}
            {{- if not .Values.kustomize }}
            - { name: REEVE_REVISION, value: {{ include "reeve.revision" . | quote }} }
            {{- end }}
            {{- include "reeve.items" $admin.env | nindent 12 }}
          # Ready while every node and agent has joined and answers.
          readinessProbe:
            exec:
              command: [test, -e, /tmp/complete]
          resources:
            {{- toYaml $admin.resources | nindent 12 }}
          {{- include "reeve.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/reeve }
            - { name: tmp, mountPath: /tmp }
            {{- include "reeve.keyMounts" . | nindent 12 }}
            {{- include "reeve.items" $admin.extraVolumeMounts | nindent 12 }}
      volumes:
        - name: tmp
          emptyDir: {}
        {{- include "reeve.keyVolumes" . | nindent 8 }}
        {{- include "reeve.items" $admin.extraVolumes | nindent 8 }}
  {{- include "reeve.claimTemplates" $admin.volume | nindent 2 }}
