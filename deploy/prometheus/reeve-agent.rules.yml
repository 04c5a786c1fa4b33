# Alerts on the agents and their PostgreSQL servers (docs/reference/metrics.md has the scrape configuration). The registry raises
# some of them itself (docs/start/alerts.md); these rules also work while the registry is down.
# The rules are generated from the declarations in crates/domain/src/monitoring/alert.
groups:
  - name: reeve-agent
    rules:
      - alert: AgentCutOff
        expr: reeve_agent_registry_connected == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Agent {{ $labels.instance }} cannot reach the registry"
          description: "It has been disconnected for five minutes. Its tenants are still served, but their operations wait."
          runbook_url: docs/runbooks/agent-down.md#no-heartbeats

      - alert: AgentRecordsNotKept
        expr: increase(reeve_agent_records_not_kept[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "Agent {{ $labels.instance }} cannot save its recovery records"
          description: "They failed verification or could not be written. A restore of the registry could miss recent changes."
          runbook_url: docs/runbooks/agent-down.md#recovery-records-are-not-stored

      - alert: AgentReportsWaiting
        expr: min_over_time(reeve_agent_reports_unacknowledged[10m]) > 0 and reeve_agent_registry_connected == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The step reports of agent {{ $labels.instance }} are not acknowledged"
          description: "Reports unacknowledged for ten minutes: {{ $value }}. Their operations do not advance."
          runbook_url: docs/runbooks/agent-down.md#reports-are-not-acknowledged

      - alert: ConnectionsNearLimit
        expr: sum without (state) (reeve_pg_connections) / reeve_pg_connections_limit > 0.85
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "PostgreSQL on {{ $labels.instance }} is running out of connections"
          description: "{{ $value | humanizePercentage }} of max_connections are in use. At the limit, new connections are refused."
          runbook_url: docs/runbooks/cannot-connect.md#too-many-connections

      - alert: DiskAlmostFull
        expr: |
          reeve_agent_disk_free_bytes < reeve_agent_disk_min_free_bytes / 4
            or reeve_agent_disk_free_bytes < reeve_agent_disk_size_bytes / 2 < reeve_agent_disk_min_free_bytes * 20
            and reeve_agent_disk_full_in_seconds < 7200
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The {{ $labels.disk }} disk on {{ $labels.instance }} is about to be full"
          description: "It has under a quarter of its minimum of free space, or will be full within two hours."
          runbook_url: docs/runbooks/disk-full.md#free-disk-space

      - alert: DiskSpaceLow
        expr: |
          reeve_agent_disk_free_bytes < reeve_agent_disk_min_free_bytes
            or reeve_agent_disk_free_bytes < reeve_agent_disk_size_bytes / 2 < reeve_agent_disk_min_free_bytes * 20
            and reeve_agent_disk_full_in_seconds < 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.disk }} disk on {{ $labels.instance }} is running out of space"
          description: "It is below its minimum of free space, or will be full within a day."
          runbook_url: docs/runbooks/disk-full.md#free-disk-space

      - alert: LongTransaction
        expr: reeve_tenant_oldest_transaction_seconds >= 1800
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Tenant {{ $labels.tenant }} has a long transaction on {{ $labels.instance }}"
          description: "It has been open for {{ $value | humanizeDuration }}. It holds locks, and keeps vacuum from removing rows. `reeve tenant activity {{ $labels.tenant }}` shows its session."
          runbook_url: docs/runbooks/vacuum-blocked.md#end-a-long-transaction

      - alert: MetricsSeriesCapped
        expr: reeve_metrics_tenant_series_dropped > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Some tenants on {{ $labels.instance }} have no metrics"
          description: "Tenants without metrics: {{ $value }}. Prometheus alerts do not cover them. The server has far more tenants than a group should hold."
          runbook_url: docs/runbooks/alerts-not-delivered.md#tenants-have-no-metrics

      - alert: PostgresDown
        expr: |
          reeve_pg_up == 0
            unless on (job, instance) reeve_member_role{role=~"standby|cloning|rewinding"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "PostgreSQL on {{ $labels.instance }} is down"
          description: "It has not responded to its agent for a minute. Its tenants are down, unless another member of its group is the primary."
          runbook_url: docs/runbooks/postgresql-down.md#postgresql-stops-or-does-not-start

      - alert: PostgresRestarts
        expr: increase(reeve_pg_starts[30m]) >= 3
        labels:
          severity: warning
        annotations:
          summary: "PostgreSQL on {{ $labels.instance }} keeps restarting"
          description: "Its agent has started it {{ printf \"%.0f\" $value }} times within half an hour. Each time, all of its tenants lose their connections."
          runbook_url: docs/runbooks/postgresql-down.md#postgresql-stops-or-does-not-start

      - alert: ReplicationLag
        expr: reeve_pg_replication_lag_bytes > 1e9 or reeve_pg_replication_lag_seconds > 300
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Standby {{ $labels.standby }} of {{ $labels.instance }} is far behind"
          description: "Its replay lag is over 1 GB of WAL or over five minutes. Credential rotations wait for it."
          runbook_url: docs/runbooks/postgresql-down.md#replication-lag

      - alert: TenantsNotReady
        expr: |
          count by (job, instance) (reeve_tenant_up == 0)
            unless on (job, instance) reeve_pg_up == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Logins to tenant databases on {{ $labels.instance }} fail"
          description: "Tenants whose login probe fails: {{ $value }}. `reeve alert ls` names the first, and the series reeve_tenant_up has the ids of all."
          runbook_url: docs/runbooks/cannot-connect.md#a-tenant-is-not-ready

      - alert: TransactionIdsAging
        expr: reeve_pg_xid_age > 300e6 <= 1.5e9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Vacuum on {{ $labels.instance }} is not freezing old rows"
          description: "The transaction ID age is {{ $value | humanize }}. Autovacuum normally freezes rows at 200M."
          runbook_url: docs/runbooks/vacuum-blocked.md#prevent-wraparound

      - alert: TransactionIdsEnding
        expr: reeve_pg_xid_age > 1.5e9
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "PostgreSQL on {{ $labels.instance }} is near transaction ID wraparound"
          description: "The transaction ID age is {{ $value | humanize }}. At about 2.1G, PostgreSQL refuses writes."
          runbook_url: docs/runbooks/vacuum-blocked.md#prevent-wraparound
