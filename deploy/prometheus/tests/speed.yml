# How fast the registry is. Each alert fires when it must, and only then.
rule_files: [../reeve-registry.rules.yml]
evaluation_interval: 1m

tests:
  # Every second flush takes longer than a tenth of a second.
  - interval: 1m
    input_series:
      - series: 'reeve_raft_log_fsync_duration_seconds_bucket{job="reeve-registry", instance="n1", le="0.05"}'
        values: '0+50x60'
      - series: 'reeve_raft_log_fsync_duration_seconds_bucket{job="reeve-registry", instance="n1", le="0.1"}'
        values: '0+50x60'
      - series: 'reeve_raft_log_fsync_duration_seconds_bucket{job="reeve-registry", instance="n1", le="0.25"}'
        values: '0+100x60'
      - series: 'reeve_raft_log_fsync_duration_seconds_bucket{job="reeve-registry", instance="n1", le="+Inf"}'
        values: '0+100x60'
    alert_rule_test:
      - eval_time: 4m
        alertname: RegistrySlowFsync
        exp_alerts: []
      - eval_time: 20m
        alertname: RegistrySlowFsync
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              instance: n1
            exp_annotations:
              summary: The disk of n1 is slow
              description: The p99 latency of log flushes is 247ms.
              runbook_url: docs/runbooks/registry.md#a-slow-disk

  # One flush in fifty takes up to a tenth of a second, no more.
  - interval: 1m
    input_series:
      - series: 'reeve_raft_log_fsync_duration_seconds_bucket{job="reeve-registry", instance="n1", le="0.05"}'
        values: '0+98x60'
      - series: 'reeve_raft_log_fsync_duration_seconds_bucket{job="reeve-registry", instance="n1", le="0.1"}'
        values: '0+100x60'
      - series: 'reeve_raft_log_fsync_duration_seconds_bucket{job="reeve-registry", instance="n1", le="0.25"}'
        values: '0+100x60'
      - series: 'reeve_raft_log_fsync_duration_seconds_bucket{job="reeve-registry", instance="n1", le="+Inf"}'
        values: '0+100x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: RegistrySlowFsync
        exp_alerts: []

  # Three changes in two hundred take up to a second.
  - interval: 1m
    input_series:
      - series: 'reeve_raft_proposal_duration_seconds_bucket{job="reeve-registry", instance="n1", le="0.1"}'
        values: '0+900x60'
      - series: 'reeve_raft_proposal_duration_seconds_bucket{job="reeve-registry", instance="n1", le="0.25"}'
        values: '0+985x60'
      - series: 'reeve_raft_proposal_duration_seconds_bucket{job="reeve-registry", instance="n1", le="1"}'
        values: '0+1000x60'
      - series: 'reeve_raft_proposal_duration_seconds_bucket{job="reeve-registry", instance="n1", le="+Inf"}'
        values: '0+1000x60'
    alert_rule_test:
      - eval_time: 4m
        alertname: RegistrySlowCommit
        exp_alerts: []
      - eval_time: 20m
        alertname: RegistrySlowCommit
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              instance: n1
            exp_annotations:
              summary: Writes on n1 are slow
              description: The p99 latency of writes is 500ms.
              runbook_url: docs/runbooks/registry.md#slow-writes

  # One change in fifty takes up to a quarter of a second.
  - interval: 1m
    input_series:
      - series: 'reeve_raft_proposal_duration_seconds_bucket{job="reeve-registry", instance="n1", le="0.1"}'
        values: '0+98x60'
      - series: 'reeve_raft_proposal_duration_seconds_bucket{job="reeve-registry", instance="n1", le="0.25"}'
        values: '0+100x60'
      - series: 'reeve_raft_proposal_duration_seconds_bucket{job="reeve-registry", instance="n1", le="1"}'
        values: '0+100x60'
      - series: 'reeve_raft_proposal_duration_seconds_bucket{job="reeve-registry", instance="n1", le="+Inf"}'
        values: '0+100x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: RegistrySlowCommit
        exp_alerts: []

  # Every tenth answer takes up to 100 ms.
  - interval: 1m
    input_series:
      - series: 'reeve_rpc_server_call_duration_seconds_bucket{job="reeve-registry", instance="n1", rpc_method="reeve.v1.ResolverService/Resolve", rpc_response_status_code="OK", le="0.05"}'
        values: '0+90x60'
      - series: 'reeve_rpc_server_call_duration_seconds_bucket{job="reeve-registry", instance="n1", rpc_method="reeve.v1.ResolverService/Resolve", rpc_response_status_code="OK", le="0.1"}'
        values: '0+100x60'
      - series: 'reeve_rpc_server_call_duration_seconds_bucket{job="reeve-registry", instance="n1", rpc_method="reeve.v1.ResolverService/Resolve", rpc_response_status_code="OK", le="+Inf"}'
        values: '0+100x60'
    alert_rule_test:
      - eval_time: 4m
        alertname: RegistrySlow
        exp_alerts: []
      - eval_time: 20m
        alertname: RegistrySlow
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
            exp_annotations:
              summary: Resolving at reeve-registry is slow
              description: The p99 latency of Resolve is 95ms. It is normally under a millisecond.
              runbook_url: docs/runbooks/registry.md#slow-resolves

  # No answer takes longer than 50 ms.
  - interval: 1m
    input_series:
      - series: 'reeve_rpc_server_call_duration_seconds_bucket{job="reeve-registry", instance="n1", rpc_method="reeve.v1.ResolverService/Resolve", rpc_response_status_code="OK", le="0.05"}'
        values: '0+100x60'
      - series: 'reeve_rpc_server_call_duration_seconds_bucket{job="reeve-registry", instance="n1", rpc_method="reeve.v1.ResolverService/Resolve", rpc_response_status_code="OK", le="0.1"}'
        values: '0+100x60'
      - series: 'reeve_rpc_server_call_duration_seconds_bucket{job="reeve-registry", instance="n1", rpc_method="reeve.v1.ResolverService/Resolve", rpc_response_status_code="OK", le="+Inf"}'
        values: '0+100x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: RegistrySlow
        exp_alerts: []
