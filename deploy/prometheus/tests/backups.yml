# Tenants' backups. Every node exports the same figures, and each group raises one alert.
rule_files: [../reeve-registry.rules.yml]
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - series: 'reeve_backups_overdue{job="reeve-registry", instance="n1", group="vn-1"}'
        values: '0 1 1 0 2x10'
      - series: 'reeve_backups_overdue{job="reeve-registry", instance="n2", group="vn-1"}'
        values: '0 1 1 0 2x10'
      - series: 'reeve_restore_drills{job="reeve-registry", instance="n1", group="vn-1", result="passed"}'
        values: '3x5 2x8'
      - series: 'reeve_restore_drills{job="reeve-registry", instance="n1", group="vn-1", result="failed"}'
        values: '0x5 1x8'
    alert_rule_test:
      - eval_time: 7m
        alertname: BackupOverdue
        exp_alerts: []
      - eval_time: 10m
        alertname: BackupOverdue
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              group: vn-1
            exp_annotations:
              summary: Backups of group vn-1 of reeve-registry are overdue
              description: "Tenants that have missed their scheduled backup: 2. `reeve alert ls` names them."
              runbook_url: docs/runbooks/BackupOverdue.md
      - eval_time: 5m
        alertname: RestoreDrillFailed
        exp_alerts: []
      - eval_time: 6m
        alertname: RestoreDrillFailed
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              group: vn-1
            exp_annotations:
              summary: A restore drill failed in group vn-1 of reeve-registry
              description: "Tenants whose backup could not be restored: 1. `reeve alert ls` names them."
              runbook_url: docs/runbooks/RestoreDrillFailed.md
