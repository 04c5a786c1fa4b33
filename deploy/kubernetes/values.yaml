# The values from which generate.sh writes the base. Overlays depend on these names and sizes, so they must not change.
kustomize: true
cluster: hospital
region: vn
allow: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16]
admin:
  volume: { size: 1Gi }
