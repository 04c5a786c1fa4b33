# Tenants' backups. Every node exports the same figures, and each group raises one alert.
rule_files: [../reeve-registry.rules.yml]
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - series: 'reeve_backup_copy_lag_seconds{job="reeve-registry", instance="n1", store="offsite"}'
        values: '0+60x40'
    alert_rule_test:
      - eval_time: 29m
        alertname: BackupCopyBehind
        exp_alerts: []
      - eval_time: 32m
        alertname: BackupCopyBehind
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              store: offsite
            exp_annotations:
              summary: Store offsite of reeve-registry is more than 30 minutes behind its original
              description: "`reeve backup store ls` shows what is missing, and why."
              runbook_url: docs/runbooks/backups-failing.md#the-second-copy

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
      - series: 'reeve_restores_failed{job="reeve-registry", instance="n1", group="vn-1"}'
        values: '0x5 1x3 0x4'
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
              description: "Tenants that have missed their scheduled backup: 2. `reeve alert ls` names the first."
              runbook_url: docs/runbooks/backups-failing.md#tenant-backups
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
              description: "Tenants whose backup could not be restored: 1. `reeve alert ls` names the first."
              runbook_url: docs/runbooks/restore-failed.md#correct-the-cause
      - eval_time: 6m
        alertname: RestoreFailed
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              group: vn-1
            exp_annotations:
              summary: A restore failed in group vn-1 of reeve-registry
              description: "Tenants whose last restore failed: 1. `reeve alert ls` names the first."
              runbook_url: docs/runbooks/restore-failed.md#correct-the-cause
      - eval_time: 11m
        alertname: RestoreFailed
        exp_alerts: []

  - interval: 1m
    input_series:
      # Stalls at 5m and recovers at 45m.
      - series: 'reeve_wal_archive_up_to_date{job="reeve-registry", instance="n1", group="vn-1"}'
        values: '1x4 0x39 1x5'
      - series: 'reeve_wal_archive_up_to_date{job="reeve-registry", instance="n2", group="vn-1"}'
        values: '1x4 0x39 1x5'
      - series: 'reeve_backup_oldest_timestamp_seconds{job="reeve-registry", instance="n1", group="vn-1"}'
        values: '1x50'
      - series: 'reeve_backups_missing{job="reeve-registry", instance="n1", group="vn-1"}'
        values: '0x50'
      # Its store never worked, so no tenant has a backup. Recovers at 45m.
      - series: 'reeve_wal_archive_up_to_date{job="reeve-registry", instance="n1", group="vn-2"}'
        values: '0x44 1x5'
      - series: 'reeve_backups_missing{job="reeve-registry", instance="n1", group="vn-2"}'
        values: '2x50'
      # A lost group whose tenants were recovered elsewhere.
      - series: 'reeve_wal_archive_up_to_date{job="reeve-registry", instance="n1", group="vn-3"}'
        values: '0x50'
      - series: 'reeve_backups_missing{job="reeve-registry", instance="n1", group="vn-3"}'
        values: '0x50'
      # Healthy, but one node is cut off and has stale data.
      - series: 'reeve_wal_archive_up_to_date{job="reeve-registry", instance="n1", group="vn-4"}'
        values: '1x50'
      - series: 'reeve_wal_archive_up_to_date{job="reeve-registry", instance="n2", group="vn-4"}'
        values: '0x50'
      - series: 'reeve_backup_oldest_timestamp_seconds{job="reeve-registry", instance="n1", group="vn-4"}'
        values: '1x50'
    alert_rule_test:
      - eval_time: 29m
        alertname: WalArchiveStalled
        exp_alerts: []
      - eval_time: 35m
        alertname: WalArchiveStalled
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              group: vn-1
            exp_annotations:
              summary: The WAL archive of group vn-1 of reeve-registry is not up to date
              description: Its tenants cannot be restored to the present. `reeve backup ls TENANT` shows why.
              runbook_url: docs/runbooks/backups-failing.md#archiving-has-stalled
          - exp_labels:
              severity: warning
              job: reeve-registry
              group: vn-2
            exp_annotations:
              summary: The WAL archive of group vn-2 of reeve-registry is not up to date
              description: Its tenants cannot be restored to the present. `reeve backup ls TENANT` shows why.
              runbook_url: docs/runbooks/backups-failing.md#archiving-has-stalled
      - eval_time: 45m
        alertname: WalArchiveStalled
        exp_alerts: []

  - interval: 1m
    input_series:
      - series: 'reeve_base_backup_damaged{job="reeve-registry", instance="n1", group="vn-1"}'
        values: '0 1 1 0 0'
    alert_rule_test:
      - eval_time: 1m
        alertname: BaseBackupDamaged
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              group: vn-1
            exp_annotations:
              summary: A base backup of group vn-1 of reeve-registry is damaged
              description: No new full base backup has finished yet. `reeve backup base ls` shows the details.
              runbook_url: docs/runbooks/backups-failing.md#a-base-backup-is-damaged
      - eval_time: 4m
        alertname: BaseBackupDamaged
        exp_alerts: []
