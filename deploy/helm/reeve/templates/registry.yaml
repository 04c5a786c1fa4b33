{{- $registry := .Values.registry -}}
{{- $own := dict "root" $ "name" "reeve-registry" "pod" $registry -}}
# The nodes' identity for Vault or a cloud. It has no rights in Kubernetes.
{{ include "reeve.serviceAccount" $own }}
---
{{ include "reeve.invitations" $own }}
---
# Gives each pod its host name, also before it is ready: nodes need each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: reeve-registry
  labels:
    {{- include "reeve.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: reeve-registry }
  ports:
    - { name: api, port: 7400 }
    - { name: peer, port: 7401 }
    - { name: web, port: 7402 }
    - { name: http, port: 7403 }
---
# The API and the console, on the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: reeve-api
  labels:
    {{- include "reeve.labels" . | nindent 4 }}
  {{- with .Values.api.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.api.service.type }}
  selector: { app.kubernetes.io/name: reeve-registry }
  ports:
    - { name: api, port: 7400 }
    # Some ingress controllers choose TLS by this name.
    - { name: https, port: 7402, appProtocol: https }
---
{{ include "reeve.budget" $own }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: reeve-registry
  labels:
    {{- include "reeve.labels" . | nindent 4 }}
spec:
  serviceName: reeve-registry
  replicas: {{ int $registry.nodes }}
  # After a full stop, no pod is ready before others run.
  podManagementPolicy: Parallel
  # The admin pod replaces outdated pods, the leader last.
  updateStrategy: { type: OnDelete }
  selector:
    matchLabels: { app.kubernetes.io/name: reeve-registry }
  template:
    metadata:
      {{- include "reeve.podMetadata" (dict "name" "reeve-registry" "pod" $registry "emptyDirs" "tmp") | nindent 6 }}
    spec:
      serviceAccountName: reeve-registry
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      {{- include "reeve.podSecurity" . | nindent 6 }}
      {{- include "reeve.placement" $registry | nindent 6 }}
      {{- include "reeve.spread" $own | nindent 6 }}
      containers:
        - name: registry
          {{- if .Values.kustomize }}
          # The same image under a name of its own, so that an overlay can change it first.
          image: reeve-registry
          {{- else }}
          image: {{ include "reeve.image" . | quote }}
          {{- end }}
          command: [/usr/local/lib/reeve/registry.sh]
          env:
            - { name: REEVE_REGISTRY_WEB__LISTEN, value: "0.0.0.0:7402" }
            - { name: REEVE_REGISTRY_WEB__URL, value: {{ include "reeve.consoleUrl" . | quote }} }
            {{- if .Values.console.tlsSecret }}
            - { name: REEVE_REGISTRY_WEB__CERT, value: /etc/reeve/console/tls.crt }
            - { name: REEVE_REGISTRY_WEB__KEY, value: /etc/reeve/console/tls.key }
            {{- end }}
            {{- include "reeve.items" $registry.env | nindent 12 }}
          ports:
            - { name: api, containerPort: 7400 }
            - { name: peer, containerPort: 7401 }
            - { name: web, containerPort: 7402 }
            - { name: http, containerPort: 7403 }
          # A new pod waits for its invitation.
          startupProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 5
            failureThreshold: 360
          # Independent of the quorum, so that losing it restarts no pod.
          livenessProbe:
            httpGet: { path: /livez, port: http }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 5
            timeoutSeconds: 3
          resources:
            {{- toYaml $registry.resources | nindent 12 }}
          {{- include "reeve.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/reeve }
            - { name: invitations, mountPath: /invitations, readOnly: true }
            - { name: tmp, mountPath: /tmp }
            - { name: vault-token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true }
            {{- if .Values.console.tlsSecret }}
            - { name: console, mountPath: /etc/reeve/console, readOnly: true }
            {{- end }}
            {{- include "reeve.items" $registry.extraVolumeMounts | nindent 12 }}
      volumes:
        - name: invitations
          secret: { secretName: reeve-registry-invitations }
        - name: tmp
          emptyDir: { medium: Memory }
        # For Vault's Kubernetes login. The Kubernetes API does not accept a token with this audience.
        - name: vault-token
          projected:
            sources:
              - serviceAccountToken: { path: token, audience: vault, expirationSeconds: 3600 }
        {{- with .Values.console.tlsSecret }}
        - name: console
          secret: { secretName: {{ quote . }}, defaultMode: 288 } # 0440
        {{- end }}
        {{- include "reeve.items" $registry.extraVolumes | nindent 8 }}
  {{- include "reeve.claimTemplates" $registry.volume | nindent 2 }}
