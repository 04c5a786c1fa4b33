# Three registry nodes and one group of three PostgreSQL servers. See docs/guides/containers.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - admin.yaml
  - registry.yaml
  - db.yaml
labels:
  - pairs:
      app.kubernetes.io/part-of: reeve
    includeTemplates: true
