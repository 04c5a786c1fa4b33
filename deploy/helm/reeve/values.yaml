# Install one release in a namespace of its own. No secret is ever a value.

# The names of the cluster and its region. They cannot change.
cluster: main
region: local

image:
  # Required.
  repository: ""
  # By default the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# A Secret that you create, with the key `root.key`. Keep a copy outside Kubernetes: a recovery needs it.
rootKeySecret: reeve-root-key

# The backup store.
store:
  # Required: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or https://ACCOUNT.blob.core.windows.net/CONTAINER/PREFIX.
  url: ""
  # A Secret that you create, with those of the keys access.key, secret.key and ca.crt that the store needs.
  secret: reeve-store
  # Such as https://s3.example.com. It must be outside this namespace, or the backups would be lost with the fleet.
  endpoint: ""
  s3Region: ""
  # Use the pods' cloud role instead of keys; see serviceAccountAnnotations.
  instanceRole: false
  # More options that both `reeve backup store add` and `reeve recover` have, such as --virtual-hosted.
  options: []

# Raise this by one to recover the store's fleet, which must be gone for good. Then keep the number.
# With a number N above 0, every group is named NAME-rN.
recovery: 0
# Options of `reeve recover`, such as --accept-older-rows.
recoveryOptions: []

# The address ranges that may connect to a tenant without an allowlist. They must include the pod network.
allow: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16, 100.64.0.0/10]
# The primary's lease in new groups, from 1s to 60s. A shorter stall causes no failover.
lease: 15s
# Give each member its node's zone. This creates a ClusterRole that may get nodes.
zonesFromNodes: true

updates:
  # Replace no outdated pod.
  paused: false
  # Switch over even if the rows of unlogged tables are lost.
  discardUnloggedRows: false

# What `reeve apply` applies after each install and upgrade.
fleet:
  # The fleet's file, as text or as a map. With `--set-file fleet.file=fleet.yaml`, errors have its line numbers.
  file: null
  # An image that holds the migrations, usually your application's. It needs sh, mkdir, cp and mv.
  image: ""
  # Folders to copy from that image, by their name beside the file, such as {migrations: /app/prisma/migrations}.
  # The name "." is the fleet's folder itself.
  copy: {}
  # Names of Secrets. Each key becomes the file /run/secrets/SECRET/KEY, and a variable if its name allows.
  secrets: []
  # Options of `reeve apply`, such as --accept-data-loss. Give them with --set, for one upgrade.
  options: []
  # Of all the chart's Jobs.
  resources:
    requests: { cpu: 50m, memory: 64Mi }
    limits: { memory: 512Mi }

# For a cloud role. They go on reeve-admin, reeve-check, reeve-registry and reeve-db.
serviceAccountAnnotations: {}

# The pod that creates the cluster, invites the other pods and replaces outdated ones.
# The Jobs take its podLabels and placement. The check of the store also takes its env and extra volumes.
admin:
  # It holds the registry during a recovery.
  volume: { size: 10Gi, storageClass: "" }
  resources:
    requests: { cpu: 50m, memory: 64Mi }
    limits: { memory: 1Gi }
  env: []
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  extraVolumes: []
  extraVolumeMounts: []

registry:
  # 1, 3 or 5. It cannot be lowered.
  nodes: 3
  # Never put two of these pods on one Kubernetes node.
  oneNodeEach: true
  volume: { size: 10Gi, storageClass: "" }
  resources:
    requests: { cpu: 500m, memory: 512Mi }
    limits: { memory: 1Gi }
  # Any configuration key, such as {name: REEVE_REGISTRY_LOGS__FORMAT, value: json}.
  env: []
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  extraVolumes: []
  extraVolumeMounts: []

# The defaults of every group.
database:
  # Lower it by one at a time.
  members: 3
  # Never put two members of a group on one Kubernetes node.
  oneNodeEach: true
  # A full reference, for a group with another major version of PostgreSQL.
  image: ""
  volume: { size: 20Gi, storageClass: "" }
  # PostgreSQL is sized for the memory limit. A CPU limit would throttle the agent, which renews the lease.
  resources:
    requests: { cpu: "1", memory: 2Gi }
    limits: { memory: 2Gi }
  # Any configuration key, such as {name: REEVE_AGENT_LOGS__FORMAT, value: json}.
  env: []
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  extraVolumes: []
  extraVolumeMounts: []

# Each group's name, and what it overrides of `database`. Helm adds your groups to this one; `reeve-db: null` removes it.
groups:
  reeve-db: {}

console:
  # By default https://INGRESS-HOST, or else https://localhost:7402, for `kubectl port-forward`.
  url: ""
  # A TLS Secret with the console's certificate. By default each node uses its own, from the cluster's CA.
  tlsSecret: ""
  # The backend speaks HTTPS. Add the ingress controller to networkPolicy.apiFrom.
  ingress: { host: "", className: "", annotations: {}, tlsSecret: "" }

# The Service reeve-api, for the API (7400) and the console (7402).
api:
  service: { type: ClusterIP, annotations: {} }

# Admits Reeve's pods, the applications below, and namespaces with the label reeve-access=client or reeve-access=metrics.
networkPolicy:
  enabled: true
  # More peers for 7400 and 7402, as in a NetworkPolicy's `from`.
  apiFrom: []

# For the Prometheus Operator. Label its namespace reeve-access=metrics.
podMonitor: { enabled: false, labels: {} }

# Each application gets a Secret in its own namespace, for `envFrom`.
applications: {}
#  portal:
#    namespace: prod       # required; it must exist
#    secret: reeve-portal  # by default reeve-NAME
#    podLabels: {}         # only these pods may connect
#    tenants: []           # of a pool; by default all
#    serviceAccount: ""    # if set, the Secret has a client's token for this account, and there is no pool
#    pool: {}              # overrides of `pool`

# The defaults of every application's pool.
pool:
  replicas: 2
  mode: session
  # PgBouncer's settings, as for `reeve pool --set`.
  settings: {}
  resources:
    requests: { cpu: 50m, memory: 64Mi }
    limits: { memory: 256Mi }
  env: []
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  extraVolumes: []
  extraVolumeMounts: []

# Only for generating deploy/kubernetes.
kustomize: false
