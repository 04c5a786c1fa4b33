# Copy this folder, and change the images, the names, the store and the sizes before the first start.
# A new fleet also needs the Secrets reeve-root-key (root.key) and reeve-store (access.key, secret.key, ca.crt).
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: reeve
resources:
  - ../../base
  - namespace.yaml
  - network-policy.yaml
  - zones.yaml
images:
  - name: reeve-registry
    newName: registry.example/reeve
    newTag: 0.5.0
  - name: reeve
    newName: registry.example/reeve
    newTag: 0.5.0
patches:
  - path: settings.yaml
  - target: { kind: StatefulSet, name: reeve-db }
    patch: |-
      - { op: replace, path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage, value: 200Gi }
