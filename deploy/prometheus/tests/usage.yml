# Disks and long transactions.
rule_files: [../reeve-agent.rules.yml]
evaluation_interval: 1m

tests:
  # The disk has space, then little, then almost none.
  - interval: 1m
    input_series:
      - series: 'reeve_agent_disk_free_bytes{instance="vn-1:7413", disk="wal"}'
        values: '500x9 90x9 20x9'
      - series: 'reeve_agent_disk_min_free_bytes{instance="vn-1:7413", disk="wal"}'
        values: '100x29'
    alert_rule_test:
      - eval_time: 9m
        alertname: DiskSpaceLow
        exp_alerts: []
      - eval_time: 16m
        alertname: DiskSpaceLow
        exp_alerts: &low
          - exp_labels: {severity: warning, instance: "vn-1:7413", disk: wal}
            exp_annotations:
              summary: The wal disk on vn-1:7413 is running out of space
              description: It is below its minimum of free space, or will be full within a day.
              runbook_url: docs/runbooks/disk-full.md#free-disk-space
      - eval_time: 19m
        alertname: DiskAlmostFull
        exp_alerts: []
      - eval_time: 22m
        alertname: DiskAlmostFull
        exp_alerts:
          - exp_labels: {severity: critical, instance: "vn-1:7413", disk: wal}
            exp_annotations:
              summary: The wal disk on vn-1:7413 is about to be full
              description: It has under a quarter of its minimum of free space, or will be full within two hours.
              runbook_url: docs/runbooks/disk-full.md#free-disk-space

  # It would be full in ten hours. That counts once half of it is used.
  - interval: 1m
    input_series:
      - series: 'reeve_agent_disk_free_bytes{instance="vn-1:7413", disk="wal"}'
        values: '600x9 400x9'
      - series: 'reeve_agent_disk_size_bytes{instance="vn-1:7413", disk="wal"}'
        values: '1000x19'
      - series: 'reeve_agent_disk_min_free_bytes{instance="vn-1:7413", disk="wal"}'
        values: '100x19'
      - series: 'reeve_agent_disk_full_in_seconds{instance="vn-1:7413", disk="wal"}'
        values: '36000x19'
    alert_rule_test:
      - eval_time: 9m
        alertname: DiskSpaceLow
        exp_alerts: []
      - eval_time: 16m
        alertname: DiskSpaceLow
        exp_alerts: *low

  - interval: 1m
    input_series:
      - series: 'reeve_tenant_oldest_transaction_seconds{instance="vn-1:7413", tenant="t_1"}'
        values: '0+60x40'
    alert_rule_test:
      - eval_time: 29m
        alertname: LongTransaction
        exp_alerts: []
      - eval_time: 32m
        alertname: LongTransaction
        exp_alerts:
          - exp_labels: {severity: warning, instance: "vn-1:7413", tenant: t_1}
            exp_annotations:
              summary: Tenant t_1 has a long transaction on vn-1:7413
              description: It has been open for 32m 0s. It holds locks, and keeps vacuum from removing rows. `reeve tenant activity t_1` shows its session.
              runbook_url: docs/runbooks/vacuum-blocked.md#end-a-long-transaction
