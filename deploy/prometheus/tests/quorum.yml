# Who leads, and how many are left. Each alert fires when it must, and only then.
rule_files: [../reeve-registry.rules.yml]
evaluation_interval: 1m

tests:
  # Two of three nodes are gone, and the third knows no leader with a quorum.
  - interval: 1m
    input_series:
      - series: 'up{job="reeve-registry", instance="n1"}'
        values: '1x60'
      - series: 'up{job="reeve-registry", instance="n2"}'
        values: '1x2 0x57'
      - series: 'up{job="reeve-registry", instance="n3"}'
        values: '1x2 0x57'
      - series: 'reeve_raft_is_voter{job="reeve-registry", instance="n1"}'
        values: '1x60'
      - series: 'reeve_raft_is_voter{job="reeve-registry", instance="n2"}'
        values: '1x60'
      - series: 'reeve_raft_is_voter{job="reeve-registry", instance="n3"}'
        values: '1x60'
      - series: 'reeve_raft_has_leader{job="reeve-registry", instance="n1"}'
        values: '1x2 0x57'
      - series: 'reeve_raft_has_leader{job="reeve-registry", instance="n2"}'
        values: '1x2 stale'
      - series: 'reeve_raft_has_leader{job="reeve-registry", instance="n3"}'
        values: '1x2 stale'
      - series: 'reeve_raft_voters{job="reeve-registry", instance="n1"}'
        values: '3x60'
      - series: 'reeve_raft_voters{job="reeve-registry", instance="n2"}'
        values: '3x60'
      - series: 'reeve_raft_voters{job="reeve-registry", instance="n3"}'
        values: '3x60'
    alert_rule_test:
      - eval_time: 3m
        alertname: RegistryNoLeader
        exp_alerts: []
      - eval_time: 5m
        alertname: RegistryNoLeader
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
            exp_annotations:
              summary: The registry reeve-registry has no leader
              description: No node has had a leader with a quorum for a minute. Writes fail, and tenants resolve from stale data for 15 minutes.
              runbook_url: docs/runbooks/registry.md#no-leader
      - eval_time: 5m
        alertname: RegistryInsufficientMembers
        exp_alerts: []
      - eval_time: 7m
        alertname: RegistryInsufficientMembers
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
            exp_annotations:
              summary: Most nodes of reeve-registry are down
              description: "Nodes that still respond: 1. That is less than a quorum."
              runbook_url: docs/runbooks/registry.md#prometheus-cannot-reach-a-node

  # One node of five ends for good. The others have a quorum and one to spare, so nothing else is said.
  - interval: 1m
    input_series:
      - series: 'up{job="reeve-registry", instance="n1"}'
        values: '1x60'
      - series: 'up{job="reeve-registry", instance="n2"}'
        values: '1x2 0x57'
      - series: 'up{job="reeve-registry", instance="n3"}'
        values: '1x60'
      - series: 'up{job="reeve-registry", instance="n4"}'
        values: '1x60'
      - series: 'up{job="reeve-registry", instance="n5"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 5m
        alertname: RegistryNodeDown
        exp_alerts: []
      - eval_time: 7m
        alertname: RegistryNodeDown
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              instance: n2
            exp_annotations:
              summary: Node n2 of reeve-registry is down
              description: "It has not responded for three minutes. After exit status 70 it is not restarted automatically; its last log line says why."
              runbook_url: docs/runbooks/registry.md#a-node-is-down
      - eval_time: 20m
        alertname: RegistryInsufficientMembers
        exp_alerts: []

  # A voter ends, and its leader misses it. Another one was away for a moment.
  - interval: 15s
    input_series:
      - series: 'reeve_raft_peer_silent_seconds{job="reeve-registry", instance="n1", peer="2"}'
        values: '0x8 15+15x40'
      - series: 'reeve_raft_peer_silent_seconds{job="reeve-registry", instance="n1", peer="3"}'
        values: '0x11 12 0x36'
    alert_rule_test:
      - eval_time: 2m
        alertname: RegistryVoterSilent
        exp_alerts: []
      - eval_time: 4m
        alertname: RegistryVoterSilent
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              peer: "2"
            exp_annotations:
              summary: The leader of reeve-registry cannot reach node 2
              description: It has not responded for 2m 0s. The cluster tolerates one failure fewer.
              runbook_url: docs/runbooks/registry.md#a-node-is-cut-off-or-behind

  # A node is started again within two minutes, as for an upgrade.
  - interval: 1m
    input_series:
      - series: 'up{job="reeve-registry", instance="n1"}'
        values: '1x5 0x1 1x50'
    alert_rule_test:
      - eval_time: 7m
        alertname: RegistryNodeDown
        exp_alerts: []
      - eval_time: 12m
        alertname: RegistryNodeDown
        exp_alerts: []

  # Three nodes follow their leader.
  - interval: 1m
    input_series:
      - series: 'up{job="reeve-registry", instance="n1"}'
        values: '1x60'
      - series: 'up{job="reeve-registry", instance="n2"}'
        values: '1x60'
      - series: 'up{job="reeve-registry", instance="n3"}'
        values: '1x60'
      - series: 'reeve_raft_is_voter{job="reeve-registry", instance="n1"}'
        values: '1x60'
      - series: 'reeve_raft_is_voter{job="reeve-registry", instance="n2"}'
        values: '1x60'
      - series: 'reeve_raft_is_voter{job="reeve-registry", instance="n3"}'
        values: '1x60'
      - series: 'reeve_raft_has_leader{job="reeve-registry", instance="n1"}'
        values: '1x60'
      - series: 'reeve_raft_has_leader{job="reeve-registry", instance="n2"}'
        values: '1x60'
      - series: 'reeve_raft_has_leader{job="reeve-registry", instance="n3"}'
        values: '1x60'
      - series: 'reeve_raft_voters{job="reeve-registry", instance="n1"}'
        values: '3x60'
      - series: 'reeve_raft_voters{job="reeve-registry", instance="n2"}'
        values: '3x60'
      - series: 'reeve_raft_voters{job="reeve-registry", instance="n3"}'
        values: '3x60'
      - series: 'reeve_raft_leader_changes_total{job="reeve-registry", instance="n1"}'
        values: '1x60'
      - series: 'reeve_raft_peer_lag_entries{job="reeve-registry", instance="n1", peer="2"}'
        values: '0x60'
      - series: 'reeve_raft_peer_lag_entries{job="reeve-registry", instance="n1", peer="3"}'
        values: '3 900 0x58'
    alert_rule_test:
      - eval_time: 40m
        alertname: RegistryNoLeader
        exp_alerts: []
      - eval_time: 40m
        alertname: RegistryInsufficientMembers
        exp_alerts: []
      - eval_time: 40m
        alertname: RegistryOneFailureFromOutage
        exp_alerts: []
      - eval_time: 40m
        alertname: RegistryLeaderFlapping
        exp_alerts: []
      - eval_time: 40m
        alertname: RegistryPeerLagging
        exp_alerts: []

  # One of three nodes is down: no outage, and no further loss is borne.
  - interval: 1m
    input_series:
      - series: 'up{job="reeve-registry", instance="n1"}'
        values: '1x60'
      - series: 'up{job="reeve-registry", instance="n2"}'
        values: '1x60'
      - series: 'up{job="reeve-registry", instance="n3"}'
        values: '1x2 0x57'
      - series: 'reeve_raft_is_voter{job="reeve-registry", instance="n1"}'
        values: '1x60'
      - series: 'reeve_raft_is_voter{job="reeve-registry", instance="n2"}'
        values: '1x60'
      - series: 'reeve_raft_is_voter{job="reeve-registry", instance="n3"}'
        values: '1x60'
      - series: 'reeve_raft_has_leader{job="reeve-registry", instance="n1"}'
        values: '1x60'
      - series: 'reeve_raft_has_leader{job="reeve-registry", instance="n2"}'
        values: '1x60'
      - series: 'reeve_raft_has_leader{job="reeve-registry", instance="n3"}'
        values: '1x2 stale'
      - series: 'reeve_raft_voters{job="reeve-registry", instance="n1"}'
        values: '3x60'
      - series: 'reeve_raft_voters{job="reeve-registry", instance="n2"}'
        values: '3x60'
      - series: 'reeve_raft_voters{job="reeve-registry", instance="n3"}'
        values: '3x60'
    alert_rule_test:
      - eval_time: 8m
        alertname: RegistryOneFailureFromOutage
        exp_alerts: []
      - eval_time: 20m
        alertname: RegistryOneFailureFromOutage
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
            exp_annotations:
              summary: The registry reeve-registry is one failure from an outage
              description: "2 voters follow a leader, exactly a quorum: the next node that fails stops all writes."
              runbook_url: docs/runbooks/registry.md#a-node-is-cut-off-or-behind
      - eval_time: 20m
        alertname: RegistryInsufficientMembers
        exp_alerts: []
      - eval_time: 20m
        alertname: RegistryNoLeader
        exp_alerts: []

  # A node that is up and hears of no leader does not count.
  - interval: 1m
    input_series:
      - series: 'up{job="reeve-registry", instance="n1"}'
        values: '1x60'
      - series: 'up{job="reeve-registry", instance="n2"}'
        values: '1x60'
      - series: 'up{job="reeve-registry", instance="n3"}'
        values: '1x60'
      - series: 'reeve_raft_is_voter{job="reeve-registry", instance="n1"}'
        values: '1x60'
      - series: 'reeve_raft_is_voter{job="reeve-registry", instance="n2"}'
        values: '1x60'
      - series: 'reeve_raft_is_voter{job="reeve-registry", instance="n3"}'
        values: '1x60'
      - series: 'reeve_raft_has_leader{job="reeve-registry", instance="n1"}'
        values: '1x60'
      - series: 'reeve_raft_has_leader{job="reeve-registry", instance="n2"}'
        values: '1x60'
      - series: 'reeve_raft_has_leader{job="reeve-registry", instance="n3"}'
        values: '0x60'
      - series: 'reeve_raft_voters{job="reeve-registry", instance="n1"}'
        values: '3x60'
      - series: 'reeve_raft_voters{job="reeve-registry", instance="n2"}'
        values: '3x60'
      - series: 'reeve_raft_voters{job="reeve-registry", instance="n3"}'
        values: '3x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: RegistryOneFailureFromOutage
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
            exp_annotations:
              summary: The registry reeve-registry is one failure from an outage
              description: "2 voters follow a leader, exactly a quorum: the next node that fails stops all writes."
              runbook_url: docs/runbooks/registry.md#a-node-is-cut-off-or-behind

  # One node alone is what somebody wanted.
  - interval: 1m
    input_series:
      - series: 'up{job="reeve-registry", instance="n1"}'
        values: '1x60'
      - series: 'reeve_raft_is_voter{job="reeve-registry", instance="n1"}'
        values: '1x60'
      - series: 'reeve_raft_has_leader{job="reeve-registry", instance="n1"}'
        values: '1x60'
      - series: 'reeve_raft_voters{job="reeve-registry", instance="n1"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: RegistryOneFailureFromOutage
        exp_alerts: []
      - eval_time: 20m
        alertname: RegistryInsufficientMembers
        exp_alerts: []

  # A leader begins every two minutes.
  - interval: 1m
    input_series:
      - series: 'reeve_raft_leader_changes_total{job="reeve-registry", instance="n1"}'
        values: '1+0.5x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: RegistryLeaderFlapping
        exp_alerts: []
      - eval_time: 30m
        alertname: RegistryLeaderFlapping
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
            exp_annotations:
              summary: The leader of reeve-registry keeps changing
              description: 7.5 leader changes in 15 minutes. Each delays writes by about a second.
              runbook_url: docs/runbooks/registry.md#the-leader-keeps-changing

  # A leader hands over for an upgrade, twice.
  - interval: 1m
    input_series:
      - series: 'reeve_raft_leader_changes_total{job="reeve-registry", instance="n1"}'
        values: '1x20 2x5 3x40'
    alert_rule_test:
      - eval_time: 34m
        alertname: RegistryLeaderFlapping
        exp_alerts: []

  # A node hangs while the leader goes on.
  - interval: 1m
    input_series:
      - series: 'reeve_raft_peer_lag_entries{job="reeve-registry", instance="n1", peer="2"}'
        values: '0x60'
      - series: 'reeve_raft_peer_lag_entries{job="reeve-registry", instance="n1", peer="3"}'
        values: '0+400x60'
    alert_rule_test:
      - eval_time: 6m
        alertname: RegistryPeerLagging
        exp_alerts: []
      - eval_time: 10m
        alertname: RegistryPeerLagging
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              peer: "3"
            exp_annotations:
              summary: Node 3 of reeve-registry is falling behind
              description: It is 4000 log entries behind the leader. It does not help to commit writes, and its reads are stale.
              runbook_url: docs/runbooks/registry.md#a-node-is-cut-off-or-behind
