# The agents' identity for a cloud's backup store. It has no rights in Kubernetes.
{{ include "reeve.serviceAccount" (dict "root" $ "name" "reeve-db") }}
{{- range $name, $group := include "reeve.groups" . | fromJson }}
{{- $own := dict "root" $ "name" $name "pod" $group }}
---
{{ include "reeve.invitations" $own }}
---
# Gives each pod its host name, also before it is ready: the registry, not Kubernetes, chooses the primary.
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "reeve.labels" $ | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: {{ quote $name }} }
  ports:
    - { name: postgres, port: 5432 }
    - { name: http, port: 7413 }
---
{{ include "reeve.budget" $own }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "reeve.labels" $ | nindent 4 }}
spec:
  serviceName: {{ quote $name }}
  replicas: {{ int $group.members }}
  # After a full stop, no pod is ready before others run.
  podManagementPolicy: Parallel
  # The admin pod replaces outdated pods, the primary last.
  updateStrategy: { type: OnDelete }
  selector:
    matchLabels: { app.kubernetes.io/name: {{ quote $name }} }
  template:
    metadata:
      {{- include "reeve.podMetadata" (dict "name" $name "pod" $group "emptyDirs" "tmp,shm") | nindent 6 }}
    spec:
      serviceAccountName: reeve-db
      automountServiceAccountToken: false
      # A primary waits for a standby and the backup store to receive its last WAL, for at most nine minutes.
      terminationGracePeriodSeconds: 600
      {{- include "reeve.podSecurity" $ | nindent 6 }}
      {{- include "reeve.placement" $group | nindent 6 }}
      {{- include "reeve.spread" $own | nindent 6 }}
      containers:
        - name: agent
          image: {{ $group.image | default (include "reeve.image" $) | quote }}
          command: [/usr/local/lib/reeve/agent.sh]
          {{- /* With kustomize, this variable would override an overlay's REEVE_ALLOW. */}}
          {{- if not $.Values.kustomize }}
          env:
            - { name: REEVE_AGENT_POSTGRES__DEFAULT_CIDRS, value: {{ toJson $.Values.allow | quote }} }
            {{- include "reeve.items" $group.env | nindent 12 }}
          {{- end }}
          ports:
            - { name: postgres, containerPort: 5432 }
            - { name: http, containerPort: 7413 }
          # A new pod waits for its invitation.
          startupProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 5
            failureThreshold: 720
          livenessProbe:
            httpGet: { path: /livez, port: http }
            timeoutSeconds: 5
            failureThreshold: 12
          # Updates and evictions wait until this member is the primary or a standby that has caught up.
          readinessProbe:
            exec:
              command: [sh, -c, "curl -fs 127.0.0.1:7413/primary || curl -fs '127.0.0.1:7413/replica?lag=16MB'"]
            periodSeconds: 5
            timeoutSeconds: 3
          # PostgreSQL is sized for the memory limit. A CPU limit would throttle the agent, which renews the lease.
          resources:
            {{- toYaml $group.resources | nindent 12 }}
          {{- include "reeve.containerSecurity" $ | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/reeve }
            - { name: invitations, mountPath: /invitations, readOnly: true }
            - { name: tmp, mountPath: /tmp }
            - { name: shm, mountPath: /dev/shm }
            {{- include "reeve.items" $group.extraVolumeMounts | nindent 12 }}
      volumes:
        - name: invitations
          secret: { secretName: {{ $name }}-invitations }
        - name: tmp
          emptyDir: {}
        - name: shm
          emptyDir: { medium: Memory }
        {{- include "reeve.items" $group.extraVolumes | nindent 8 }}
  {{- include "reeve.claimTemplates" $group.volume | nindent 2 }}
{{- end }}
