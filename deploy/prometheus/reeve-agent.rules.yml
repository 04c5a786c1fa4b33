# Alerts of the agents, each beside its PostgreSQL (docs/metrics.md shows how to scrape them). The registry raises some of
# them by itself and sends them by webhook (docs/guides/monitoring.md); these see them also while no registry does.
groups:
  - name: reeve-agent
    rules:
      # --- Whether tenants are served -------------------------------------------------------------------
      - alert: PostgresDown
        expr: |
          reeve_pg_up == 0
            unless on (job, instance) reeve_member_role{role=~"standby|cloning|rewinding"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The PostgreSQL of {{ $labels.instance }} does not answer
          description: It has not answered its agent for a minute. Its tenants are without a database, unless another member of its group is the primary.
          runbook_url: docs/runbooks/PostgresDown.md

      # One that is up again before anybody looks is never found to be down.
      - alert: PostgresRestarts
        expr: increase(reeve_pg_starts[30m]) >= 3
        labels:
          severity: warning
        annotations:
          summary: The PostgreSQL of {{ $labels.instance }} keeps ending
          description: Its agent has started it {{ printf "%.0f" $value }} times within half an hour. Each time, all of its tenants lose their connections.
          runbook_url: docs/runbooks/PostgresRestarts.md

      # Nobody comes in where PostgreSQL is away, and PostgresDown says that once.
      - alert: TenantsNotReady
        expr: |
          count by (job, instance) (reeve_tenant_up == 0)
            unless on (job, instance) reeve_pg_up == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Services do not come into their databases on {{ $labels.instance }}
          description: "Tenants as which the agent does not come in: {{ $value }}. The series reeve_tenant_up says which."
          runbook_url: docs/runbooks/TenantsNotReady.md

      - alert: ConnectionsNearLimit
        expr: sum without (state) (reeve_pg_connections) / reeve_pg_connections_limit > 0.85
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The PostgreSQL of {{ $labels.instance }} is nearly full
          description: "{{ $value | humanizePercentage }} of its connections are taken. At all of them, whoever comes next is turned away."
          runbook_url: docs/runbooks/ConnectionsNearLimit.md

      # A member of the group, or a standby that you run yourself. Behind 4 GB its slot keeps no more log for it.
      - alert: ReplicationLag
        expr: reeve_pg_replication_lag_bytes > 1e9 or reeve_pg_replication_lag_seconds > 300
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Standby {{ $labels.standby }} of {{ $labels.instance }} is far behind
          description: It lacks more than 1 GB of the log, or takes longer than five minutes to replay it. Changes of credentials wait for it.
          runbook_url: docs/runbooks/ReplicationLag.md

      - alert: TransactionIdsAging
        expr: reeve_pg_xid_age > 300e6 <= 1.5e9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Rows on {{ $labels.instance }} are not frozen in time
          description: The oldest is {{ $value | humanize }} transactions old; PostgreSQL freezes at 200M by itself.
          runbook_url: docs/runbooks/TransactionIdsAging.md

      - alert: TransactionIdsEnding
        expr: reeve_pg_xid_age > 1.5e9
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The PostgreSQL of {{ $labels.instance }} will soon take no more writes
          description: The oldest row that is not frozen is {{ $value | humanize }} transactions old; at about 2.1G writes end.
          runbook_url: docs/runbooks/TransactionIdsEnding.md

      - alert: MetricsSeriesCapped
        expr: reeve_metrics_tenant_series_dropped > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Not all tenants of {{ $labels.instance }} have series
          description: "Tenants without any: {{ $value }}. No alert of Prometheus sees how they fare."
          runbook_url: docs/runbooks/MetricsSeriesCapped.md

      # --- Whether the agent can do its work ------------------------------------------------------------
      - alert: AgentCutOff
        expr: reeve_agent_registry_connected == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Agent {{ $labels.instance }} reaches no registry node
          description: No session has been open for five minutes. Its tenants are served; nothing that the registry orders is done.
          runbook_url: docs/runbooks/AgentCutOff.md

      - alert: AgentReportsWaiting
        expr: min_over_time(reeve_agent_reports_unacknowledged[10m]) > 0 and reeve_agent_registry_connected == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: What agent {{ $labels.instance }} reports is not taken
          description: "Reports that no node has acknowledged for ten minutes: {{ $value }}. Their operations stand still."
          runbook_url: docs/runbooks/AgentReportsWaiting.md

      - alert: AgentRecordsNotKept
        expr: increase(reeve_agent_records_not_kept[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: Agent {{ $labels.instance }} could not keep records of the registry
          description: They were not believed, or could not be written. If the registry were lost now, it would come back without them.
          runbook_url: docs/runbooks/AgentRecordsNotKept.md
