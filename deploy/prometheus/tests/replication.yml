# Groups with standbys. Each alert fires when it must, and only then.
rule_files: [../reeve-registry.rules.yml, ../reeve-agent.rules.yml]
evaluation_interval: 1m

tests:
  # A quick failover raises nothing. An election that does not end raises one alert, and none for its standbys.
  - interval: 1m
    input_series:
      - series: 'reeve_group_has_primary{job="reeve-registry", instance="n1", group="vn-1"}'
        values: '1 1 0 1x6 0x10'
      - series: 'reeve_standby_streaming{job="reeve-registry", instance="n1", group="vn-1", agent="vn-2"}'
        values: '1 1 0 1x6 0x10'
    alert_rule_test:
      - eval_time: 2m
        alertname: GroupWithoutPrimary
        exp_alerts: []
      - eval_time: 3m
        alertname: GroupWithoutPrimary
        exp_alerts: []
      - eval_time: 15m
        alertname: GroupWithoutPrimary
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
              group: vn-1
            exp_annotations:
              summary: Group vn-1 of reeve-registry has no primary
              description: Its tenants cannot write. `reeve group get vn-1` shows what the failover waits for.
              runbook_url: docs/runbooks/postgresql-down.md#no-primary
      - eval_time: 15m
        alertname: StandbyDown
        exp_alerts: []

  # A primary that went back in time raises an alert at once.
  - interval: 1m
    input_series:
      - series: 'reeve_group_reverted{job="reeve-registry", instance="n1", group="vn-1"}'
        values: '_ _ 1x3'
    alert_rule_test:
      - eval_time: 1m
        alertname: ServerReverted
        exp_alerts: []
      - eval_time: 2m
        alertname: ServerReverted
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
              group: vn-1
            exp_annotations:
              summary: The primary of group vn-1 of reeve-registry went back in time
              description: It is closed to its tenants. `reeve group get vn-1` shows what was found, and your choices.
              runbook_url: docs/runbooks/went-back-in-time.md#choose-how-to-continue

  # An automatic restart after an update raises nothing. One that waits does.
  - interval: 1m
    input_series:
      - series: 'reeve_group_restart_pending{job="reeve-registry", instance="n1", group="vn-1"}'
        values: '3 1 stale _x7 3x10'
    alert_rule_test:
      - eval_time: 8m
        alertname: RestartPending
        exp_alerts: []
      - eval_time: 18m
        alertname: RestartPending
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              group: vn-1
            exp_annotations:
              summary: PostgreSQL of group vn-1 was updated and needs a restart
              description: Until then, PL/pgSQL and replication may fail to load.
              runbook_url: docs/runbooks/postgresql-down.md#a-restart-is-pending

  # The only standby's host is lost, and later its slot. That is no critical alert.
  - interval: 1m
    input_series:
      - series: 'reeve_group_has_primary{job="reeve-registry", instance="n1", group="vn-1"}'
        values: '1x30'
      - series: 'reeve_group_can_fail_over{job="reeve-registry", instance="n1", group="vn-1"}'
        values: '1x5 0x25'
      - series: 'reeve_standby_streaming{job="reeve-registry", instance="n1", group="vn-1", agent="vn-2"}'
        values: '1x5 0x25'
      - series: 'reeve_standby_slot_lost{job="reeve-registry", instance="n1", group="vn-1", agent="vn-2"}'
        values: '0x15 1x15'
      - series: 'reeve_agent_last_heartbeat_timestamp_seconds{job="reeve-registry", instance="n1", agent="vn-2"}'
        values: '0+60x5 300x25'
    alert_rule_test:
      - eval_time: 5m
        alertname: NoSafeStandby
        exp_alerts: []
      - eval_time: 5m
        alertname: StandbyDown
        exp_alerts: []
      - eval_time: 12m
        alertname: NoSafeStandby
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              group: vn-1
            exp_annotations:
              summary: Group vn-1 of reeve-registry cannot fail over
              description: If it loses its primary now, no standby is promoted automatically. A strict group without any standby also accepts no writes.
              runbook_url: docs/runbooks/postgresql-down.md#the-group-cannot-fail-over
      - eval_time: 12m
        alertname: StandbyDown
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              group: vn-1
              agent: vn-2
            exp_annotations:
              summary: Standby vn-2 of group vn-1 does not stream
              description: It serves no reads and protects no commits.
              runbook_url: docs/runbooks/postgresql-down.md#a-standby-is-down
      - eval_time: 12m
        alertname: AgentSilent
        exp_alerts: []
      - eval_time: 12m
        alertname: ReplicationSlotLost
        exp_alerts: []
      - eval_time: 20m
        alertname: ReplicationSlotLost
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              group: vn-1
              agent: vn-2
            exp_annotations:
              summary: Standby vn-2 of group vn-1 has lost its replication slot
              description: The primary has removed WAL that it needs, so it must be cloned again.
              runbook_url: docs/runbooks/postgresql-down.md#replication-lag

  # A member that is being cloned runs no PostgreSQL.
  - interval: 1m
    input_series:
      - series: 'reeve_pg_up{job="reeve-agent", instance="vn-2:7413"}'
        values: '0x20'
      - series: 'reeve_member_role{job="reeve-agent", instance="vn-2:7413", role="cloning"}'
        values: '1x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: PostgresDown
        exp_alerts: []
