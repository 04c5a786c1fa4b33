rule_files: [../reeve-registry.rules.yml]
evaluation_interval: 1m

tests:
  # Two problems are found after five minutes, and accepted five minutes later. Both nodes export them.
  - interval: 1m
    input_series:
      - series: 'reeve_audit_store_problems{job="reeve-registry", instance="n1"}'
        values: '0x4 2x4 0x5'
      - series: 'reeve_audit_store_problems{job="reeve-registry", instance="n2"}'
        values: '0x4 2x4 0x5'
    alert_rule_test:
      - eval_time: 4m
        alertname: AuditStoreDamaged
        exp_alerts: []
      - eval_time: 6m
        alertname: AuditStoreDamaged
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
            exp_annotations:
              summary: Signed audit records of reeve-registry are missing or were changed
              description: "Problems that the last verification found: 2. `reeve audit status` names the first."
              runbook_url: docs/runbooks/audit-log.md#the-audit-store-is-damaged
      - eval_time: 12m
        alertname: AuditStoreDamaged
        exp_alerts: []

  # A store cannot be read.
  - interval: 1m
    input_series:
      - series: 'reeve_audit_store_unverified{job="reeve-registry", instance="n1"}'
        values: '1x10'
    alert_rule_test:
      - eval_time: 4m
        alertname: AuditStoreNotVerified
        exp_alerts: []
      - eval_time: 6m
        alertname: AuditStoreNotVerified
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
            exp_annotations:
              summary: The audit stores of reeve-registry cannot be verified
              description: "A loss of records would go unnoticed. `reeve audit status` shows why."
              runbook_url: docs/runbooks/audit-log.md#the-stores-are-not-verified
