apiVersion: v1
kind: Namespace
metadata:
  name: reeve
  labels:
    pod-security.kubernetes.io/enforce: restricted
