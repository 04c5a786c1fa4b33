# Who works for the registry. Each alert fires when it must, and only then.
rule_files: [../reeve-registry.rules.yml]
evaluation_interval: 1m

tests:
  # One of two agents falls silent; a new leader, who has not heard it either, changes nothing.
  - interval: 1m
    input_series:
      - series: 'reeve_agent_last_heartbeat_timestamp_seconds{job="reeve-registry", instance="n2", agent="vn-1"}'
        values: '0+60x60'
      - series: 'reeve_agent_last_heartbeat_timestamp_seconds{job="reeve-registry", instance="n2", agent="vn-2"}'
        values: '0+60x10 600x50'
    alert_rule_test:
      - eval_time: 11m
        alertname: AgentSilent
        exp_alerts: []
      - eval_time: 20m
        alertname: AgentSilent
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
              agent: vn-2
            exp_annotations:
              summary: Agent vn-2 of reeve-registry sends no heartbeats
              description: Its last heartbeat was 10m 0s ago. Operations on its tenants wait.
              runbook_url: docs/runbooks/agent-down.md#no-heartbeats

  # An agent is heard, two minutes late each time.
  - interval: 1m
    input_series:
      - series: 'reeve_agent_last_heartbeat_timestamp_seconds{job="reeve-registry", instance="n2", agent="vn-1"}'
        values: '-120+60x60'
    alert_rule_test:
      - eval_time: 1m
        alertname: AgentSilent
        exp_alerts: []
      - eval_time: 20m
        alertname: AgentSilent
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
              agent: vn-1
            exp_annotations:
              summary: Agent vn-1 of reeve-registry sends no heartbeats
              description: Its last heartbeat was 2m 0s ago. Operations on its tenants wait.
              runbook_url: docs/runbooks/agent-down.md#no-heartbeats

  # An agent that is heard every half minute is not silent.
  - interval: 1m
    input_series:
      - series: 'reeve_agent_last_heartbeat_timestamp_seconds{job="reeve-registry", instance="n2", agent="vn-1"}'
        values: '-30+60x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: AgentSilent
        exp_alerts: []

  # Every agent is heard, and the leader changes: the new one counts from its own beginning.
  - interval: 1m
    input_series:
      - series: 'reeve_agent_last_heartbeat_timestamp_seconds{job="reeve-registry", instance="n2", agent="vn-1"}'
        values: '0+60x10 _x50'
      - series: 'reeve_agent_last_heartbeat_timestamp_seconds{job="reeve-registry", instance="n3", agent="vn-1"}'
        values: '_x11 660+60x49'
    alert_rule_test:
      - eval_time: 11m
        alertname: AgentSilent
        exp_alerts: []
      - eval_time: 30m
        alertname: AgentSilent
        exp_alerts: []
