apiVersion: v1
kind: ServiceAccount
metadata:
  name: reeve-admin
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: reeve-admin
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [reeve-registry-invitations, reeve-db-invitations]
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: reeve-admin
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: reeve-admin }
subjects:
  - { kind: ServiceAccount, name: reeve-admin }
---
# Creates the cluster and invites the other pods. They keep running and fail over without it.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: reeve-admin
spec:
  serviceName: reeve-admin
  replicas: 1
  # So that a pod that is not ready can still be updated.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app.kubernetes.io/name: reeve-admin }
  template:
    metadata:
      labels: { app.kubernetes.io/name: reeve-admin }
    spec:
      serviceAccountName: reeve-admin
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # Otherwise every start would make keys and data directories readable by the group, and they would be refused.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: admin
          image: reeve
          command: [/usr/local/lib/reeve/admin.sh]
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
            - { name: REEVE_KUBERNETES_API, value: "https://kubernetes.default.svc" }
            - { name: REEVE_CLUSTER, value: hospital }
            - { name: REEVE_REGION, value: vn }
            - { name: REEVE_ALLOW, value: "10.0.0.0/8,172.16.0.0/12,192.168.0.0/16" }
            - name: REEVE_NODES
              value: >-
                reeve-registry-0.reeve-registry.$(NAMESPACE).svc
                reeve-registry-1.reeve-registry.$(NAMESPACE).svc
                reeve-registry-2.reeve-registry.$(NAMESPACE).svc
            - name: REEVE_MEMBERS
              value: >-
                reeve-db-0.reeve-db.$(NAMESPACE).svc
                reeve-db-1.reeve-db.$(NAMESPACE).svc
                reeve-db-2.reeve-db.$(NAMESPACE).svc
          # Ready while every node and agent has joined and answers.
          readinessProbe:
            exec:
              command: [test, -e, /tmp/complete]
          resources:
            requests: { cpu: 50m, memory: 64Mi }
            limits: { memory: 512Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/reeve }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 1Gi }
