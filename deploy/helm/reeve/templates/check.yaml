{{- if not .Values.kustomize -}}
{{- $admin := .Values.admin -}}
{{- $hooks := "pre-install,pre-upgrade,pre-rollback" -}}
{{- $annotations := dict "helm.sh/hook" $hooks "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" -}}
{{- $own := dict "root" $ "name" "reeve-check" "annotations" $annotations -}}
{{- $sets := dict
  "reeve-admin" (merge (dict "replicas" 1 "ownImage" false) $admin.volume)
  "reeve-registry" (merge (dict "replicas" .Values.registry.nodes "ownImage" false) .Values.registry.volume) -}}
{{- range $name, $group := include "reeve.groups" . | fromJson -}}
{{- $_ := set $sets $name (merge (dict "replicas" $group.members "ownImage" (not (empty $group.image))) $group.volume) -}}
{{- end -}}
{{ include "reeve.serviceAccount" $own }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: reeve-check
  labels:
    {{- include "reeve.labels" . | nindent 4 }}
  annotations:
    {{- toYaml $annotations | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [reeve-state]
    verbs: [get]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [list]
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [list]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get]
---
{{ include "reeve.roleBinding" $own }}
{{- include "reeve.fleetConfigMap" $own }}
{{- range $name, $hooks := dict "reeve-check" "pre-install,pre-upgrade" "reeve-check-rollback" "pre-rollback" }}
{{- /* A rollback applies no fleet file, so it must not need the old one's image or secrets. */}}
{{- $hasFile := eq $name "reeve-check" }}
{{- with $ }}
---
# Refuses values that would lose something, before Helm changes any object.
{{ include "reeve.job" (dict "root" $ "name" $name "hooks" $hooks "account" "reeve-check" "emptyDirs" "data,tmp,fleet") }}
      containers:
        - name: check
          image: {{ include "reeve.image" . | quote }}
          command: [/usr/local/lib/reeve/kubernetes/check.sh]
          {{- if $hasFile }}{{ include "reeve.fleetInputs" . | nindent 10 }}{{ end }}
          env:
            {{- include "reeve.fleetEnv" . | nindent 12 }}
            - { name: REEVE_SETS, value: {{ toJson $sets | quote }} }
            {{- if $hasFile }}
            {{- include "reeve.fleetMode" . | nindent 12 }}
            {{- else }}
            - { name: REEVE_ROLLBACK, value: {{ quote .Release.Name }} }
            {{- end }}
            - name: POD_IP
              valueFrom:
                fieldRef: { fieldPath: status.podIP }
            {{- include "reeve.items" $admin.env | nindent 12 }}
          {{- include "reeve.jobContainer" . | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/reeve }
            - { name: tmp, mountPath: /tmp }
            {{- include "reeve.keyMounts" . | nindent 12 }}
            {{- include "reeve.items" $admin.extraVolumeMounts | nindent 12 }}
        {{- if $hasFile }}
            {{- include "reeve.fleetMounts" . | nindent 12 }}
        {{- include "reeve.copyContainer" . | nindent 8 }}
        {{- end }}
      volumes:
        - name: data
          emptyDir: {}
        - name: tmp
          emptyDir: {}
        {{- include "reeve.keyVolumes" . | nindent 8 }}
        {{- include "reeve.items" $admin.extraVolumes | nindent 8 }}
        {{- if $hasFile }}{{ include "reeve.fleetVolumes" $own | nindent 8 }}{{ end }}
{{- end }}
{{- end }}
{{- end }}
