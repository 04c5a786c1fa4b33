rule_files: [../reeve-registry.rules.yml]
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - series: 'reeve_group_encryption_missing{job="reeve-registry", instance="n1", group="vn-1"}'
        values: '0 0 1x10'
    alert_rule_test:
      - eval_time: 3m
        alertname: EncryptionMissing
        exp_alerts: []
      - eval_time: 5m
        alertname: EncryptionMissing
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              group: vn-1
            exp_annotations:
              summary: Group vn-1 of reeve-registry lacks the encryption at rest that is required of it
              description: "A member is neither encrypted nor attested. `reeve encryption status` shows which."
              runbook_url: docs/runbooks/data-exposed.md#encryption-is-missing
