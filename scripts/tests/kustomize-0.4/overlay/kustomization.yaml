# Copy this folder, and change the images, the names and the sizes before the first start.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: reeve
resources:
  - ../../base
  - namespace.yaml
  - network-policy.yaml
images:
  - name: reeve-registry
    newName: registry.example/reeve
    newTag: 0.4.0
  - name: reeve
    newName: registry.example/reeve
    newTag: 0.4.0
patches:
  - path: settings.yaml
  - target: { kind: StatefulSet, name: reeve-db }
    patch: |-
      - { op: replace, path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage, value: 200Gi }
