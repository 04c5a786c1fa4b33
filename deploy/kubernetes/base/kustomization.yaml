# Three registry nodes and one group of three PostgreSQL servers. ../generate.sh writes these files from the Helm chart.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - admin.yaml
  - registry.yaml
  - db.yaml
