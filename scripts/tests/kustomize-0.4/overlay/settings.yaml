apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: reeve-admin
spec:
  template:
    spec:
      containers:
        - name: admin
          env:
            - { name: REEVE_CLUSTER, value: hospital }
            - { name: REEVE_REGION, value: vn }
            - { name: REEVE_ALLOW, value: 10.0.0.0/8 } # the pod network
            - name: REEVE_MEMBERS
              value: >-
                reeve-db-0.reeve-db.$(NAMESPACE).svc
                reeve-db-1.reeve-db.$(NAMESPACE).svc
                reeve-db-2.reeve-db.$(NAMESPACE).svc
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: reeve-registry
spec:
  template:
    spec:
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: reeve-registry }
      containers:
        - name: registry
          env:
            - { name: REEVE_REGISTRY_LOGS__FORMAT, value: json }
          resources:
            requests: { cpu: "2", memory: 1Gi }
            limits: { memory: 2Gi }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: reeve-db
spec:
  template:
    spec:
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: reeve-db }
      containers:
        - name: agent
          env:
            - { name: REEVE_AGENT_LOGS__FORMAT, value: json }
          resources:
            requests: { cpu: "4", memory: 16Gi }
            limits: { memory: 16Gi }
