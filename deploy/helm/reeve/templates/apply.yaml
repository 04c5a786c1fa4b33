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
---
{{ include "reeve.roleBinding" $own }}
---
{{ include "reeve.invitations" $own }}
{{- with .Values.fleet.file }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: reeve-fleet
  labels:
    {{- include "reeve.labels" $ | nindent 4 }}
data:
  fleet.yaml: {{ ternary . (toYaml .) (kindIs "string" .) | toJson }}
{{- end }}
{{- /* A rollback only waits: an old fleet file must not undo migrations or tenants. */}}
{{- range $name, $hooks := dict "reeve-apply" "post-install,post-upgrade" "reeve-wait" "post-rollback" }}
{{- $fleet := ternary $.Values.fleet (dict) (eq $name "reeve-apply") }}
---
{{ include "reeve.job" (dict "root" $ "name" $name "hooks" $hooks "account" "reeve-apply" "emptyDirs" "data,tmp,fleet") }}
      containers:
        - name: apply
          image: {{ include "reeve.image" $ | quote }}
          command: [/usr/local/lib/reeve/kubernetes/apply.sh]
          {{- with $fleet.options }}
          args: {{ toJson . }}
          {{- end }}
          env:
            {{- include "reeve.apiEnv" $ | nindent 12 }}
            - { name: REEVE_NODES, value: {{ include "reeve.nodes" $ | quote }} }
            {{- if or $fleet.image $fleet.file }}
            - { name: REEVE_FLEET, value: {{ ternary "file" "image" (empty $fleet.image) }} }
            {{- end }}
          {{- /* Optional, so that `reeve apply` names the line that needs a missing Secret. */}}
          {{- with $fleet.secrets }}
          envFrom:
            {{- range . }}
            - secretRef: { name: {{ quote . }}, optional: true }
            {{- end }}
          {{- end }}
          {{- include "reeve.jobContainer" $ | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/reeve }
            - { name: tmp, mountPath: /tmp }
            - { name: fleet, mountPath: /fleet }
            {{- if $fleet.file }}
            - { name: file, mountPath: /etc/reeve/fleet, readOnly: true }
            {{- end }}
            {{- range $index, $secret := $fleet.secrets }}
            - { name: secret-{{ $index }}, mountPath: /run/secrets/{{ $secret }}, readOnly: true }
            {{- end }}
        {{- if $fleet.image }}
        # Not an init container, because Helm does not print their logs.
        - name: copy
          image: {{ quote $fleet.image }}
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
            {{- range $to, $from := $fleet.copy }}
            - {{ toJson $to }}
            - {{ toJson $from }}
            {{- end }}
          {{- include "reeve.jobContainer" $ | nindent 10 }}
          volumeMounts:
            - { name: fleet, mountPath: /fleet }
        {{- end }}
      volumes:
        - name: data
          emptyDir: { medium: Memory }
        - name: tmp
          emptyDir: {}
        - name: fleet
          emptyDir: {}
        {{- if $fleet.file }}
        - name: file
          configMap: { name: reeve-fleet }
        {{- end }}
        {{- range $index, $secret := $fleet.secrets }}
        - name: secret-{{ $index }}
          secret: { secretName: {{ quote $secret }}, optional: true, defaultMode: 288 } # 0440
        {{- end }}
{{- end }}
{{- end }}
