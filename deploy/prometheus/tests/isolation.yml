# Whether tenants stay behind their own walls. Each alert fires when it must, and only then.
rule_files: [../reeve-registry.rules.yml]
evaluation_interval: 1m

tests:
  # A critical finding is told at once, by whichever node is asked, and is over when it is closed.
  - interval: 1m
    input_series:
      - series: 'reeve_isolation_findings{job="reeve-registry", instance="n1", rule="F1", severity="critical", region="vn"}'
        values: '0x4 2x5 0x30'
      - series: 'reeve_isolation_findings{job="reeve-registry", instance="n2", rule="F1", severity="critical", region="vn"}'
        values: '0x5 2x5 0x29'
      - series: 'reeve_isolation_findings{job="reeve-registry", instance="n1", rule="F3", severity="critical", region="vn"}'
        values: '0x40'
    alert_rule_test:
      - eval_time: 4m
        alertname: IsolationFindingCritical
        exp_alerts: []
      - eval_time: 5m
        alertname: IsolationFindingCritical
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
              rule: F1
              region: vn
            exp_annotations:
              summary: Tenant isolation is broken in vn of reeve-registry
              description: "Open findings of rule F1: 2. A tenant's data may be exposed."
              runbook_url: docs/runbooks/data-exposed.md#an-isolation-finding
      - eval_time: 20m
        alertname: IsolationFindingCritical
        exp_alerts: []

  # A tenant sets something for itself: mended within a minute it wakes nobody, left alone it does.
  - interval: 1m
    input_series:
      - series: 'reeve_isolation_findings{job="reeve-registry", instance="n1", rule="F9", severity="warning", region="vn"}'
        values: '0 1 0 0 0 1x20'
      # An adopted tenant that is not sealed raises no alert.
      - series: 'reeve_isolation_findings{job="reeve-registry", instance="n1", rule="F16", severity="warning", region="vn"}'
        values: '1x25'
    alert_rule_test:
      - eval_time: 2m
        alertname: IsolationFindingWarning
        exp_alerts: []
      - eval_time: 9m
        alertname: IsolationFindingWarning
        exp_alerts: []
      - eval_time: 11m
        alertname: IsolationFindingWarning
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              rule: F9
              region: vn
            exp_annotations:
              summary: Tenant isolation is weakened in vn of reeve-registry
              description: "Open findings of rule F9 for five minutes: 1."
              runbook_url: docs/runbooks/data-exposed.md#an-isolation-finding

  # One agent's audit stands still; the other one's goes on, and a new leader begins to count anew.
  - interval: 1m
    input_series:
      - series: 'reeve_agent_last_audit_timestamp_seconds{job="reeve-registry", instance="n2", agent="vn-1"}'
        values: '0+60x60'
      - series: 'reeve_agent_last_audit_timestamp_seconds{job="reeve-registry", instance="n2", agent="vn-2"}'
        values: '0+60x10 600x50'
    alert_rule_test:
      - eval_time: 13m
        alertname: IsolationAuditStale
        exp_alerts: []
      - eval_time: 20m
        alertname: IsolationAuditStale
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
              agent: vn-2
            exp_annotations:
              summary: The isolation check of agent vn-2 of reeve-registry is not completing
              description: It last completed 10m 0s ago. Isolation problems on that server would go unnoticed.
              runbook_url: docs/runbooks/data-exposed.md#isolation-checks-have-stopped
