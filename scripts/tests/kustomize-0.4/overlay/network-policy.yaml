# Reeve's pods reach each other. Other namespaces need a label: reeve-access=client or reeve-access=metrics.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: reeve
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/part-of: reeve }
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: { app.kubernetes.io/part-of: reeve }
    - from:
        - namespaceSelector:
            matchLabels: { reeve-access: client }
      ports: [{ port: 7400 }, { port: 7402 }, { port: 5432 }]
    - from:
        - namespaceSelector:
            matchLabels: { reeve-access: metrics }
      ports: [{ port: 7403 }, { port: 7413 }]
