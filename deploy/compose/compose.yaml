# A whole fleet on one machine: `docker compose up --detach --wait`. See docs/guides/containers.md.
name: reeve

x-reeve: &reeve
  image: ${REEVE_IMAGE:-reeve}
  pull_policy: never
  restart: unless-stopped
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 10m

# The backup store starts before the containers that use it, and stops after them.
x-store: &store
  s3: { condition: service_healthy }
  s3-bucket: { condition: service_completed_successfully }

x-registry: &registry
  <<: *reeve
  command: [/usr/local/lib/reeve/registry.sh]
  depends_on: *store
  environment:
    REEVE_REGISTRY_WEB__LISTEN: 0.0.0.0:7402
    REEVE_REGISTRY_WEB__URL: https://localhost:7402
    REEVE_REGISTRY_BACKUP__EVERY: 1h
    REEVE_REGISTRY_BACKUP__URL: s3://backups/registry
    REEVE_REGISTRY_BACKUP__S3__ENDPOINT: https://s3:8443
    REEVE_REGISTRY_BACKUP__S3__CA_FILE: /s3/ca.crt
    REEVE_REGISTRY_BACKUP__S3__ACCESS_KEY_FILE: /s3/access.key
    REEVE_REGISTRY_BACKUP__S3__SECRET_KEY_FILE: /s3/secret.key
  healthcheck:
    test: [CMD, curl, -fs, "http://127.0.0.1:7403/readyz"]
    interval: 5s
    start_period: 5m

x-db: &db
  <<: *reeve
  command: [/usr/local/lib/reeve/agent.sh]
  # Containers stop in reverse order, so the agents stop while the registry still runs.
  depends_on: [registry-1, registry-2, registry-3]
  shm_size: 256m
  environment:
    REEVE_AGENT_POSTGRES__MEMORY: 512MB
  healthcheck:
    test: [CMD, /usr/local/lib/reeve/member-ready.sh]
    interval: 5s
    start_period: 5m

services:
  # Creates the cluster and invites the others. Run commands in it: `docker compose exec admin reeve ...`.
  admin:
    <<: *reeve
    command: [/usr/local/lib/reeve/admin.sh]
    depends_on: *store
    environment:
      REEVE_CLUSTER: hospital
      REEVE_REGION: vn
      REEVE_NODES: registry-1 registry-2 registry-3
      REEVE_MEMBERS: db-1 db-2 db-3
      REEVE_ALLOW: 10.0.0.0/8,172.16.0.0/12,192.168.0.0/16
      REEVE_STORE_URL: s3://backups/tenants
      REEVE_STORE_OPTIONS: --endpoint https://s3:8443
    volumes:
      - admin:/var/lib/reeve
      - registry-invitations:/published/registry
      - db-invitations:/published/db
      - s3-keys:/etc/reeve/store:ro
    healthcheck:
      test: [CMD, test, -e, /tmp/complete]
      interval: 5s
      start_period: 5m

  registry-1:
    <<: *registry
    hostname: registry-1
    ports: ["127.0.0.1:7402:7402"]
    volumes: ["registry-1:/var/lib/reeve", "registry-invitations:/invitations:ro", "s3-keys:/s3:ro"]
  registry-2:
    <<: *registry
    hostname: registry-2
    volumes: ["registry-2:/var/lib/reeve", "registry-invitations:/invitations:ro", "s3-keys:/s3:ro"]
  registry-3:
    <<: *registry
    hostname: registry-3
    volumes: ["registry-3:/var/lib/reeve", "registry-invitations:/invitations:ro", "s3-keys:/s3:ro"]

  db-1:
    <<: *db
    hostname: db-1
    volumes: ["db-1:/var/lib/reeve", "db-invitations:/invitations:ro"]
  db-2:
    <<: *db
    hostname: db-2
    volumes: ["db-2:/var/lib/reeve", "db-invitations:/invitations:ro"]
  db-3:
    <<: *db
    hostname: db-3
    volumes: ["db-3:/var/lib/reeve", "db-invitations:/invitations:ro"]

  # Every service of the image starts after this one, which builds it.
  s3-keys:
    <<: *reeve
    build: { context: ../.., dockerfile: deploy/container/Dockerfile, args: [REEVE_COMMIT] }
    pull_policy: build
    restart: "no"
    command: [/usr/local/lib/reeve/s3-keys.sh]
    volumes: ["s3-keys:/s3"]

  s3:
    image: chrislusf/seaweedfs:4.18
    restart: unless-stopped
    # SeaweedFS can take half a minute to stop. Its clients have stopped by then, so it may be killed.
    stop_grace_period: 5s
    depends_on:
      s3-keys: { condition: service_completed_successfully }
    entrypoint: [weed]
    # Only the S3 gateway listens on the network; the rest of SeaweedFS has no authentication. Neither has the gateway's
    # gRPC port, so trust every container on this network with the (encrypted) backups.
    command:
      - server
      - -dir=/data
      - -ip=127.0.0.1
      - -ip.bind=127.0.0.1
      - -master.telemetry=false
      - -master.volumeSizeLimitMB=256
      - -volume.max=0
      - -volume.preStopSeconds=0
      - -s3
      - -s3.ip.bind=0.0.0.0
      - -s3.port.https=8443
      - -s3.port.iceberg=0
      - -s3.config=/s3/identities.json
      - -s3.cert.file=/s3/server.crt
      - -s3.key.file=/s3/server.key
    volumes: ["s3:/data", "s3-keys:/s3:ro"]
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:8333/healthz"]
      interval: 2s
      start_period: 5m

  s3-bucket:
    <<: *reeve
    restart: "no"
    command: [/usr/local/lib/reeve/s3-bucket.sh]
    depends_on:
      s3: { condition: service_healthy }
    volumes: ["s3-keys:/s3:ro"]

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    stop_grace_period: 30s
    entrypoint: [prometheus]
    command: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus]
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../prometheus:/etc/prometheus/rules:ro
      - prometheus:/prometheus

  grafana:
    image: grafana/grafana:12.1.0
    restart: unless-stopped
    environment:
      # Anyone may view. Logins are off, because the built-in admin has a well-known password.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_BASIC_ENABLED: "false"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/reeve/fleet.json
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./grafana-datasource.yml:/etc/grafana/provisioning/datasources/reeve.yml:ro
      - ./grafana-dashboards.yml:/etc/grafana/provisioning/dashboards/reeve.yml:ro
      - ../grafana:/etc/grafana/reeve:ro

volumes:
  admin:
  registry-1:
  registry-2:
  registry-3:
  registry-invitations:
  db-1:
  db-2:
  db-3:
  db-invitations:
  s3:
  s3-keys:
  prometheus:
