{{- if not .Values.kustomize -}}
{{- $own := dict "root" $ "name" "reeve-apply" -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: reeve-apply
  labels:
    {{- include "reeve.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: reeve-apply
  labels:
    {{- include "reeve.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [reeve-apply-invitations]
    verbs: [get]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get]
---
{{ include "reeve.roleBinding" $own }}
---
{{ include "reeve.invitations" $own }}
{{- include "reeve.fleetConfigMap" (dict "root" $ "name" "reeve-fleet") }}
---
{{- /* No Job follows a rollback. An old fleet file must not undo later changes, and a failed hook would block Helm. */}}
{{ include "reeve.job" (dict "root" $ "name" "reeve-apply" "hooks" "post-install,post-upgrade" "account" "reeve-apply" "emptyDirs" "data,tmp,fleet") }}
      containers:
        - name: apply
          image: {{ include "reeve.image" . | quote }}
          command: [/usr/local/lib/reeve/kubernetes/apply.sh]
          {{- include "reeve.fleetInputs" . | nindent 10 }}
          env:
            {{- include "reeve.apiEnv" . | nindent 12 }}
            - { name: REEVE_NODES, value: {{ include "reeve.nodes" . | quote }} }
            {{- include "reeve.fleetMode" . | nindent 12 }}
          {{- include "reeve.jobContainer" . | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/reeve }
            - { name: tmp, mountPath: /tmp }
            {{- include "reeve.fleetMounts" . | nindent 12 }}
        {{- include "reeve.copyContainer" . | nindent 8 }}
      volumes:
        - name: data
          emptyDir: { medium: Memory }
        - name: tmp
          emptyDir: {}
        {{- include "reeve.fleetVolumes" (dict "root" $ "name" "reeve-fleet") | nindent 8 }}
{{- end }}
