# What agents see of their instances and of themselves. Each alert fires when it must, and only then.
rule_files: [../reeve-agent.rules.yml]
evaluation_interval: 1m

tests:
  # PostgreSQL is away: that is said once, and not of each tenant.
  - interval: 1m
    input_series:
      - series: 'reeve_pg_up{job="reeve-agent", instance="vn-1:7413"}'
        values: '1x9 0x20'
      - series: 'reeve_tenant_up{job="reeve-agent", instance="vn-1:7413", tenant="t_1"}'
        values: '1x9 0x20'
    alert_rule_test:
      - eval_time: 9m
        alertname: PostgresDown
        exp_alerts: []
      - eval_time: 12m
        alertname: PostgresDown
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-agent
              instance: vn-1:7413
            exp_annotations:
              summary: PostgreSQL on vn-1:7413 is down
              description: It has not responded to its agent for a minute. Its tenants are down, unless another member of its group is the primary.
              runbook_url: docs/runbooks/postgresql-down.md#postgresql-stops-or-does-not-start
      - eval_time: 15m
        alertname: TenantsNotReady
        exp_alerts: []

  # An agent's own start is one; then PostgreSQL ends every five minutes.
  - interval: 1m
    input_series:
      - series: 'reeve_pg_starts{job="reeve-agent", instance="vn-1:7413"}'
        values: '0 1x39 2x4 3x4 4x4 5x40'
    alert_rule_test:
      - eval_time: 39m
        alertname: PostgresRestarts
        exp_alerts: []
      - eval_time: 60m
        alertname: PostgresRestarts
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-agent
              instance: vn-1:7413
            exp_annotations:
              summary: PostgreSQL on vn-1:7413 keeps restarting
              description: Its agent has started it 4 times within half an hour. Each time, all of its tenants lose their connections.
              runbook_url: docs/runbooks/postgresql-down.md#postgresql-stops-or-does-not-start

  # Two tenants of one instance are locked out, one of another for a moment only.
  - interval: 1m
    input_series:
      - series: 'reeve_pg_up{job="reeve-agent", instance="vn-1:7413"}'
        values: '1x30'
      - series: 'reeve_pg_up{job="reeve-agent", instance="vn-2:7413"}'
        values: '1x30'
      - series: 'reeve_tenant_up{job="reeve-agent", instance="vn-1:7413", tenant="t_1"}'
        values: '1x9 0x20'
      - series: 'reeve_tenant_up{job="reeve-agent", instance="vn-1:7413", tenant="t_2"}'
        values: '1x9 0x20'
      - series: 'reeve_tenant_up{job="reeve-agent", instance="vn-1:7413", tenant="t_3"}'
        values: '1x30'
      - series: 'reeve_tenant_up{job="reeve-agent", instance="vn-2:7413", tenant="t_4"}'
        values: '1x9 0 1x20'
    alert_rule_test:
      - eval_time: 9m
        alertname: TenantsNotReady
        exp_alerts: []
      - eval_time: 13m
        alertname: TenantsNotReady
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-agent
              instance: vn-1:7413
            exp_annotations:
              summary: Logins to tenant databases on vn-1:7413 fail
              description: "Tenants whose login probe fails: 2. `reeve alert ls` names the first, and the series reeve_tenant_up has the ids of all."
              runbook_url: docs/runbooks/cannot-connect.md#a-tenant-is-not-ready

  # One instance fills up; another one is half full.
  - interval: 1m
    input_series:
      - series: 'reeve_pg_connections{job="reeve-agent", instance="vn-1:7413", state="idle"}'
        values: '100x9 270x20'
      - series: 'reeve_pg_connections_limit{job="reeve-agent", instance="vn-1:7413"}'
        values: '300x30'
      - series: 'reeve_pg_connections{job="reeve-agent", instance="vn-2:7413", state="idle"}'
        values: '255x30'
      - series: 'reeve_pg_connections_limit{job="reeve-agent", instance="vn-2:7413"}'
        values: '300x30'
    alert_rule_test:
      - eval_time: 9m
        alertname: ConnectionsNearLimit
        exp_alerts: []
      - eval_time: 16m
        alertname: ConnectionsNearLimit
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-agent
              instance: vn-1:7413
            exp_annotations:
              summary: PostgreSQL on vn-1:7413 is running out of connections
              description: "90% of max_connections are in use. At the limit, new connections are refused."
              runbook_url: docs/runbooks/cannot-connect.md#too-many-connections

  # One standby lacks much of the log, and one takes long; a third was behind for a moment.
  - interval: 1m
    input_series:
      - series: 'reeve_pg_replication_lag_bytes{job="reeve-agent", instance="vn-1:7413", standby="ward"}'
        values: '0x9 2000000000x20'
      - series: 'reeve_pg_replication_lag_seconds{job="reeve-agent", instance="vn-1:7413", standby="ward"}'
        values: '0x9 400x20'
      - series: 'reeve_pg_replication_lag_bytes{job="reeve-agent", instance="vn-2:7413", standby="attic"}'
        values: '0x30'
      - series: 'reeve_pg_replication_lag_seconds{job="reeve-agent", instance="vn-2:7413", standby="attic"}'
        values: '0x9 400x20'
      - series: 'reeve_pg_replication_lag_bytes{job="reeve-agent", instance="vn-3:7413", standby="ward"}'
        values: '0x9 2000000000x2 0x20'
    alert_rule_test:
      - eval_time: 9m
        alertname: ReplicationLag
        exp_alerts: []
      - eval_time: 16m
        alertname: ReplicationLag
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-agent
              instance: vn-1:7413
              standby: ward
            exp_annotations:
              summary: Standby ward of vn-1:7413 is far behind
              description: Its replay lag is over 1 GB of WAL or over five minutes. Credential rotations wait for it.
              runbook_url: docs/runbooks/postgresql-down.md#replication-lag
          - exp_labels:
              severity: warning
              job: reeve-agent
              instance: vn-2:7413
              standby: attic
            exp_annotations:
              summary: Standby attic of vn-2:7413 is far behind
              description: Its replay lag is over 1 GB of WAL or over five minutes. Credential rotations wait for it.
              runbook_url: docs/runbooks/postgresql-down.md#replication-lag

  # One server is so far beyond the capacity of a group that its agent leaves tenants out.
  - interval: 1m
    input_series:
      - series: 'reeve_metrics_tenant_series_dropped{job="reeve-agent", instance="vn-1:7413"}'
        values: '0x9 3x20'
      - series: 'reeve_metrics_tenant_series_dropped{job="reeve-agent", instance="vn-2:7413"}'
        values: '0x30'
    alert_rule_test:
      - eval_time: 9m
        alertname: MetricsSeriesCapped
        exp_alerts: []
      - eval_time: 16m
        alertname: MetricsSeriesCapped
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-agent
              instance: vn-1:7413
            exp_annotations:
              summary: Some tenants on vn-1:7413 have no metrics
              description: "Tenants without metrics: 3. Prometheus alerts do not cover them. The server has far more tenants than a group should hold."
              runbook_url: docs/runbooks/alerts-not-delivered.md#tenants-have-no-metrics

  # Rows grow old: one alert or the other, never both.
  - interval: 1m
    input_series:
      - series: 'reeve_pg_xid_age{job="reeve-agent", instance="vn-1:7413"}'
        values: '200000000x9 400000000x20 1600000000x20'
    alert_rule_test:
      - eval_time: 9m
        alertname: TransactionIdsAging
        exp_alerts: []
      - eval_time: 16m
        alertname: TransactionIdsAging
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-agent
              instance: vn-1:7413
            exp_annotations:
              summary: Vacuum on vn-1:7413 is not freezing old rows
              description: The transaction ID age is 400M. Autovacuum normally freezes rows at 200M.
              runbook_url: docs/runbooks/vacuum-blocked.md#prevent-wraparound
      - eval_time: 25m
        alertname: TransactionIdsEnding
        exp_alerts: []
      - eval_time: 45m
        alertname: TransactionIdsAging
        exp_alerts: []
      - eval_time: 45m
        alertname: TransactionIdsEnding
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-agent
              instance: vn-1:7413
            exp_annotations:
              summary: PostgreSQL on vn-1:7413 is near transaction ID wraparound
              description: The transaction ID age is 1.6G. At about 2.1G, PostgreSQL refuses writes.
              runbook_url: docs/runbooks/vacuum-blocked.md#prevent-wraparound

  # An agent is cut off; what it has to report waits, and that is not said a second time.
  - interval: 1m
    input_series:
      - series: 'reeve_agent_registry_connected{job="reeve-agent", instance="vn-1:7413"}'
        values: '1x4 0x40'
      - series: 'reeve_agent_reports_unacknowledged{job="reeve-agent", instance="vn-1:7413"}'
        values: '0x4 1x40'
    alert_rule_test:
      - eval_time: 4m
        alertname: AgentCutOff
        exp_alerts: []
      - eval_time: 12m
        alertname: AgentCutOff
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-agent
              instance: vn-1:7413
            exp_annotations:
              summary: Agent vn-1:7413 cannot reach the registry
              description: It has been disconnected for five minutes. Its tenants are still served, but their operations wait.
              runbook_url: docs/runbooks/agent-down.md#no-heartbeats
      - eval_time: 30m
        alertname: AgentReportsWaiting
        exp_alerts: []

  # One report after the other is taken in time; from a moment on, none is.
  - interval: 1m
    input_series:
      - series: 'reeve_agent_registry_connected{job="reeve-agent", instance="vn-1:7413"}'
        values: '1x60'
      - series: 'reeve_agent_reports_unacknowledged{job="reeve-agent", instance="vn-1:7413"}'
        values: '1x4 0 1x4 0 1x4 0 2x40'
    alert_rule_test:
      - eval_time: 14m
        alertname: AgentReportsWaiting
        exp_alerts: []
      - eval_time: 40m
        alertname: AgentReportsWaiting
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-agent
              instance: vn-1:7413
            exp_annotations:
              summary: The step reports of agent vn-1:7413 are not acknowledged
              description: "Reports unacknowledged for ten minutes: 2. Their operations do not advance."
              runbook_url: docs/runbooks/agent-down.md#reports-are-not-acknowledged

  # Records are not believed; a start of the agent counts from nothing again, and that is no news.
  - interval: 1m
    input_series:
      - series: 'reeve_agent_records_not_kept{job="reeve-agent", instance="vn-1:7413"}'
        values: '0x9 2x40'
      - series: 'reeve_agent_records_not_kept{job="reeve-agent", instance="vn-2:7413"}'
        values: '5x9 0x40'
    alert_rule_test:
      - eval_time: 9m
        alertname: AgentRecordsNotKept
        exp_alerts: []
      - eval_time: 15m
        alertname: AgentRecordsNotKept
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-agent
              instance: vn-1:7413
            exp_annotations:
              summary: Agent vn-1:7413 cannot save its recovery records
              description: They failed verification or could not be written. A restore of the registry could miss recent changes.
              runbook_url: docs/runbooks/agent-down.md#recovery-records-are-not-stored
      - eval_time: 45m
        alertname: AgentRecordsNotKept
        exp_alerts: []
