# The nodes' identity for Vault or AWS. It has no rights in Kubernetes.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: reeve-registry
---
# The admin pod fills it.
apiVersion: v1
kind: Secret
metadata:
  name: reeve-registry-invitations
---
# Gives each pod its host name, also before it is ready: nodes need each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: reeve-registry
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
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: reeve-registry
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: reeve-registry }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: reeve-registry
spec:
  serviceName: reeve-registry
  replicas: 3
  # After a full stop, no pod is ready before others run.
  podManagementPolicy: Parallel
  # With that policy, a rolling update would take a pod down while another is unready. update.sh does not.
  updateStrategy: { type: OnDelete }
  selector:
    matchLabels: { app.kubernetes.io/name: reeve-registry }
  template:
    metadata:
      labels: { app.kubernetes.io/name: reeve-registry }
    spec:
      serviceAccountName: reeve-registry
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # Otherwise every start would make keys and data directories readable by the group, and they would be refused.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: reeve-registry }
      containers:
        - name: registry
          # The same image under a name of its own, so that an overlay can change it first.
          image: reeve-registry
          command: [/usr/local/lib/reeve/registry.sh]
          ports:
            - { name: api, containerPort: 7400 }
            - { name: peer, containerPort: 7401 }
            # Served once an overlay sets REEVE_REGISTRY_WEB__LISTEN.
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
            requests: { cpu: 500m, memory: 512Mi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/reeve }
            - { name: invitations, mountPath: /invitations, readOnly: true }
            - { name: tmp, mountPath: /tmp }
            - { name: vault-token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true }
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
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
