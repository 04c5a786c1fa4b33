# Disk, state, audit chains, certificates. Each alert fires when it must, and only then.
rule_files: [../reeve-registry.rules.yml]
evaluation_interval: 1m

tests:
  # A disk fills up until almost nothing is left.
  - interval: 1m
    input_series:
      - series: 'reeve_data_disk_free_bytes{job="reeve-registry", instance="n1"}'
        values: '20000 18000 14000x20 2000x30'
      - series: 'reeve_data_disk_total_bytes{job="reeve-registry", instance="n1"}'
        values: '100000x60'
    alert_rule_test:
      - eval_time: 8m
        alertname: RegistryDiskLow
        exp_alerts: []
      - eval_time: 20m
        alertname: RegistryDiskLow
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              instance: n1
            exp_annotations:
              summary: The data disk of n1 is filling up
              description: "14% is free."
              runbook_url: docs/runbooks/registry.md#the-disk-is-filling-up

  # A disk is nearly full.
  - interval: 1m
    input_series:
      - series: 'reeve_data_disk_free_bytes{job="reeve-registry", instance="n1"}'
        values: '2000x60'
      - series: 'reeve_data_disk_total_bytes{job="reeve-registry", instance="n1"}'
        values: '100000x60'
    alert_rule_test:
      - eval_time: 0m
        alertname: RegistryDiskLow
        exp_alerts: []
      - eval_time: 20m
        alertname: RegistryDiskLow
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
              instance: n1
            exp_annotations:
              summary: The data disk of n1 is nearly full
              description: "2% is free. A node that cannot write its log stops."
              runbook_url: docs/runbooks/registry.md#the-disk-is-filling-up
          - exp_labels:
              severity: warning
              job: reeve-registry
              instance: n1
            exp_annotations:
              summary: The data disk of n1 is filling up
              description: "2% is free."
              runbook_url: docs/runbooks/registry.md#the-disk-is-filling-up

  # A disk has room.
  - interval: 1m
    input_series:
      - series: 'reeve_data_disk_free_bytes{job="reeve-registry", instance="n1"}'
        values: '40000x60'
      - series: 'reeve_data_disk_total_bytes{job="reeve-registry", instance="n1"}'
        values: '100000x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: RegistryDiskLow
        exp_alerts: []

  # One disk is full and another one slow; then both are well again.
  - interval: 1m
    input_series:
      - series: 'reeve_disk_full{job="reeve-registry", instance="n1"}'
        values: '0x4 1x5 0x20'
      - series: 'reeve_disk_slow{job="reeve-registry", instance="n2"}'
        values: '0x4 1x5 0x20'
    alert_rule_test:
      - eval_time: 4m
        alertname: RegistryDiskFull
        exp_alerts: []
      - eval_time: 5m
        alertname: RegistryDiskFull
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
              instance: n1
            exp_annotations:
              summary: The data disk of n1 is full
              description: "The node serves reads but accepts no changes. If a majority of the nodes are full, all writes fail."
              runbook_url: docs/runbooks/registry.md#the-disk-is-filling-up
      - eval_time: 5m
        alertname: RegistryDiskSlow
        exp_alerts: []
      - eval_time: 8m
        alertname: RegistryDiskSlow
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              instance: n2
            exp_annotations:
              summary: The disk of n2 is too slow for a leader
              description: "Log flushes take longer than disk.slow_flush_ms. Leadership moves to a node with a healthy disk, if there is one."
              runbook_url: docs/runbooks/registry.md#a-slow-disk
      - eval_time: 15m
        alertname: RegistryDiskFull
        exp_alerts: []
      - eval_time: 15m
        alertname: RegistryDiskSlow
        exp_alerts: []

  # One node misses a snapshot for a while, then all of them; the disk of another one is full.
  - interval: 1m
    input_series:
      - series: 'reeve_raft_snapshot_owed{job="reeve-registry", instance="n1"}'
        values: '0x4 1x9 0 1x20 0x10'
      - series: 'reeve_disk_full{job="reeve-registry", instance="n1"}'
        values: '0x50'
      - series: 'reeve_raft_snapshot_owed{job="reeve-registry", instance="n2"}'
        values: '1x50'
      - series: 'reeve_disk_full{job="reeve-registry", instance="n2"}'
        values: '1x50'
    alert_rule_test:
      - eval_time: 20m
        alertname: RegistrySnapshotOwed
        exp_alerts: []
      - eval_time: 32m
        alertname: RegistrySnapshotOwed
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              instance: n1
            exp_annotations:
              summary: n1 cannot write a snapshot
              description: "Every attempt has failed for 15 minutes. The log keeps growing, and will eventually fill the disk."
              runbook_url: docs/runbooks/registry.md#snapshots-fail
      - eval_time: 40m
        alertname: RegistrySnapshotOwed
        exp_alerts: []

  # One background loop crashes.
  - interval: 1m
    input_series:
      - series: 'reeve_loop_failing{job="reeve-registry", instance="n1", loop="backups"}'
        values: '0x4 1x10'
    alert_rule_test:
      - eval_time: 3m
        alertname: RegistryLoopFailing
        exp_alerts: []
      - eval_time: 7m
        alertname: RegistryLoopFailing
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
              instance: n1
              loop: backups
            exp_annotations:
              summary: The loop backups of n1 has crashed
              description: The node starts it again, but its work may not be done.
              runbook_url: docs/runbooks/registry.md#a-background-loop-crashes

  # One of three nodes has another state at the same revision.
  - interval: 1m
    input_series:
      - series: 'reeve_state_revision{job="reeve-registry", instance="n1"}'
        values: '77x60'
      - series: 'reeve_state_revision{job="reeve-registry", instance="n2"}'
        values: '77x60'
      - series: 'reeve_state_revision{job="reeve-registry", instance="n3"}'
        values: '77x60'
      - series: 'reeve_state_checksum{job="reeve-registry", instance="n1"}'
        values: '123456789012345x60'
      - series: 'reeve_state_checksum{job="reeve-registry", instance="n2"}'
        values: '123456789012345x60'
      - series: 'reeve_state_checksum{job="reeve-registry", instance="n3"}'
        values: '123456789012346x60'
    alert_rule_test:
      - eval_time: 1m
        alertname: RegistryStateDiverged
        exp_alerts: []
      - eval_time: 5m
        alertname: RegistryStateDiverged
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
            exp_annotations:
              summary: The states of the nodes of reeve-registry have diverged
              description: Within the last day, nodes had different states at the same log position. Until the diverged node has exited, responses depend on the node.
              runbook_url: docs/runbooks/registry.md#nodes-disagree

  # The odd one has ended, and those that remain are alike. One of them heard of it, and a day later it is over.
  - interval: 10m
    input_series:
      - series: 'reeve_state_differed_last_timestamp_seconds{job="reeve-registry", instance="n1"}'
        values: '-100000x300'
      - series: 'reeve_state_differed_last_timestamp_seconds{job="reeve-registry", instance="n2"}'
        values: '-100000x5 3600x295'
      - series: 'reeve_state_revision{job="reeve-registry", instance="n1"}'
        values: '77x300'
      - series: 'reeve_state_revision{job="reeve-registry", instance="n2"}'
        values: '77x300'
      - series: 'reeve_state_checksum{job="reeve-registry", instance="n1"}'
        values: '5x300'
      - series: 'reeve_state_checksum{job="reeve-registry", instance="n2"}'
        values: '5x300'
    alert_rule_test:
      - eval_time: 50m
        alertname: RegistryStateDiverged
        exp_alerts: []
      - eval_time: 63m
        alertname: RegistryStateDiverged
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
            exp_annotations:
              summary: The states of the nodes of reeve-registry have diverged
              description: Within the last day, nodes had different states at the same log position. Until the diverged node has exited, responses depend on the node.
              runbook_url: docs/runbooks/registry.md#nodes-disagree
      - eval_time: 26h
        alertname: RegistryStateDiverged
        exp_alerts: []

  # A node that is behind has another state, and is right.
  - interval: 1m
    input_series:
      - series: 'reeve_state_revision{job="reeve-registry", instance="n1"}'
        values: '77x60'
      - series: 'reeve_state_revision{job="reeve-registry", instance="n2"}'
        values: '77x60'
      - series: 'reeve_state_revision{job="reeve-registry", instance="n3"}'
        values: '76x60'
      - series: 'reeve_state_checksum{job="reeve-registry", instance="n1"}'
        values: '5x60'
      - series: 'reeve_state_checksum{job="reeve-registry", instance="n2"}'
        values: '5x60'
      - series: 'reeve_state_checksum{job="reeve-registry", instance="n3"}'
        values: '4x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: RegistryStateDiverged
        exp_alerts: []

  # Nodes at one revision are alike, whatever they were at before.
  - interval: 1m
    input_series:
      - series: 'reeve_state_revision{job="reeve-registry", instance="n1"}'
        values: '1+1x60'
      - series: 'reeve_state_revision{job="reeve-registry", instance="n2"}'
        values: '1+1x60'
      - series: 'reeve_state_revision{job="reeve-registry", instance="n3"}'
        values: '1+1x60'
      - series: 'reeve_state_checksum{job="reeve-registry", instance="n1"}'
        values: '1+7x60'
      - series: 'reeve_state_checksum{job="reeve-registry", instance="n2"}'
        values: '1+7x60'
      - series: 'reeve_state_checksum{job="reeve-registry", instance="n3"}'
        values: '1+7x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: RegistryStateDiverged
        exp_alerts: []

  # A node found damage in its archive, and a day later none any more.
  - interval: 10m
    input_series:
      - series: 'reeve_data_damage_last_timestamp_seconds{job="reeve-registry", instance="n1", part="archive"}'
        values: '-100000x300'
      - series: 'reeve_data_damage_last_timestamp_seconds{job="reeve-registry", instance="n2", part="archive"}'
        values: '-100000x5 3600x295'
    alert_rule_test:
      - eval_time: 40m
        alertname: RegistryDataDamaged
        exp_alerts: []
      - eval_time: 70m
        alertname: RegistryDataDamaged
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
              instance: n2
              part: archive
            exp_annotations:
              summary: Damaged data was found on the disk of n2
              description: Damage was found in its archive within the last day. The node's log names the file and offset.
              runbook_url: docs/runbooks/registry.md#damaged-files
      - eval_time: 26h
        alertname: RegistryDataDamaged
        exp_alerts: []

  # A record was changed on one node.
  - interval: 1m
    input_series:
      - series: 'reeve_audit_chain_ok{job="reeve-registry", instance="n1"}'
        values: '1x60'
      - series: 'reeve_audit_chain_ok{job="reeve-registry", instance="n2"}'
        values: '1x5 0x55'
    alert_rule_test:
      - eval_time: 4m
        alertname: AuditChainBroken
        exp_alerts: []
      - eval_time: 10m
        alertname: AuditChainBroken
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
              instance: n2
            exp_annotations:
              summary: An audit chain at n2 is broken
              description: An audit record in this node's archive is changed, missing or out of order.
              runbook_url: docs/runbooks/audit-log.md#a-nodes-audit-chain-is-broken

  # Every chain is whole.
  - interval: 1m
    input_series:
      - series: 'reeve_audit_chain_ok{job="reeve-registry", instance="n1"}'
        values: '1x60'
      - series: 'reeve_audit_chain_ok{job="reeve-registry", instance="n2"}'
        values: '1x60'
      - series: 'reeve_audit_chain_ok{job="reeve-registry", instance="n3"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: AuditChainBroken
        exp_alerts: []

  # The chains were checked once, 27 hours ago.
  - interval: 1m
    input_series:
      - series: 'reeve_audit_last_verify_timestamp_seconds{job="reeve-registry", instance="n1"}'
        values: '60x1700'
    alert_rule_test:
      - eval_time: 25h
        alertname: AuditVerifyStale
        exp_alerts: []
      - eval_time: 25h30m
        alertname: AuditVerifyStale
        exp_alerts: []
      - eval_time: 27h
        alertname: AuditVerifyStale
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
              instance: n1
            exp_annotations:
              summary: The audit chains at n1 are not checked
              description: This node has not finished verifying its audit log for more than 25 hours.
              runbook_url: docs/runbooks/audit-log.md#a-node-does-not-verify-its-log

  # Two nodes have started with a long history. One reads on; the other has stood still for two hours.
  - interval: 1m
    input_series:
      - series: 'reeve_audit_last_verify_timestamp_seconds{job="reeve-registry", instance="n1"}'
        values: '_x1500 0x200'
      - series: 'reeve_audit_verified_revision{job="reeve-registry", instance="n1"}'
        values: '_x1500 0+500000x200'
      - series: 'reeve_audit_last_verify_timestamp_seconds{job="reeve-registry", instance="n2"}'
        values: '_x1500 0x200'
      - series: 'reeve_audit_verified_revision{job="reeve-registry", instance="n2"}'
        values: '_x1500 0+500000x60 30000000x140'
    alert_rule_test:
      - eval_time: 28h
        alertname: AuditVerifyStale
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
              instance: n2
            exp_annotations:
              summary: The audit chains at n2 are not checked
              description: This node has not finished verifying its audit log for more than 25 hours.
              runbook_url: docs/runbooks/audit-log.md#a-node-does-not-verify-its-log

  # A node is started again every two hours, each time before its check has ended. Twice is no alarm.
  - interval: 1m
    input_series:
      - series: 'reeve_audit_last_verify_timestamp_seconds{job="reeve-registry", instance="n1"}'
        values: '_x1500 0x480'
      - series: 'reeve_audit_verified_revision{job="reeve-registry", instance="n1"}'
        values: '_x1500 0+500000x119 0+500000x119 0+500000x119 0+500000x119'
    alert_rule_test:
      - eval_time: 30h50m
        alertname: AuditVerifyStale
      - eval_time: 32h30m
        alertname: AuditVerifyStale
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
              instance: n1
            exp_annotations:
              summary: The audit chains at n1 are not checked
              description: This node has not finished verifying its audit log for more than 25 hours.
              runbook_url: docs/runbooks/audit-log.md#a-node-does-not-verify-its-log

  # The chains are checked twice a day.
  - interval: 1m
    input_series:
      - series: 'reeve_audit_last_verify_timestamp_seconds{job="reeve-registry", instance="n1"}'
        values: '0x720 43200x720 86400x720'
    alert_rule_test:
      - eval_time: 27h
        alertname: AuditVerifyStale
        exp_alerts: []

  # A node has not renewed its certificate, and the issuing CA is nobody's concern yet.
  - interval: 1m
    input_series:
      - series: 'reeve_certificate_not_after_timestamp_seconds{job="reeve-registry", instance="n1", role="node"}'
        values: '259200x200'
      - series: 'reeve_certificate_not_after_timestamp_seconds{job="reeve-registry", instance="n1", role="issuer"}'
        values: '34560000x200'
      - series: 'reeve_certificate_not_after_timestamp_seconds{job="reeve-registry", instance="n1", role="root"}'
        values: '345600000x200'
    alert_rule_test:
      - eval_time: 30m
        alertname: CertExpires
        exp_alerts: []
      - eval_time: 2h
        alertname: CertExpires
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              instance: n1
              role: node
            exp_annotations:
              summary: A certificate of n1 expires soon
              description: The node certificate expires in 2d 22h 0m 0s.
              runbook_url: docs/runbooks/certificates-and-keys.md#a-certificate-expires

  # The issuing CA ends in forty days, which leaves time.
  - interval: 1m
    input_series:
      - series: 'reeve_certificate_not_after_timestamp_seconds{job="reeve-registry", instance="n1", role="node"}'
        values: '518400x200'
      - series: 'reeve_certificate_not_after_timestamp_seconds{job="reeve-registry", instance="n1", role="issuer"}'
        values: '3456000x200'
      - series: 'reeve_certificate_not_after_timestamp_seconds{job="reeve-registry", instance="n1", role="root"}'
        values: '345600000x200'
    alert_rule_test:
      - eval_time: 2h
        alertname: CertExpires
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              instance: n1
              role: issuer
            exp_annotations:
              summary: A certificate of n1 expires soon
              description: The issuer certificate expires in 39d 22h 0m 0s.
              runbook_url: docs/runbooks/certificates-and-keys.md#a-certificate-expires

  # A node's certificate ends in half a day.
  - interval: 1m
    input_series:
      - series: 'reeve_certificate_not_after_timestamp_seconds{job="reeve-registry", instance="n1", role="node"}'
        values: '50400x200'
    alert_rule_test:
      - eval_time: 30m
        alertname: CertExpires
        exp_alerts: []
      - eval_time: 2h
        alertname: CertExpires
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
              instance: n1
              role: node
            exp_annotations:
              summary: A certificate of n1 is about to expire
              description: The node certificate expires in 12h 0m 0s. After that, it is rejected.
              runbook_url: docs/runbooks/certificates-and-keys.md#a-certificate-expires
          - exp_labels:
              severity: warning
              job: reeve-registry
              instance: n1
              role: node
            exp_annotations:
              summary: A certificate of n1 expires soon
              description: The node certificate expires in 12h 0m 0s.
              runbook_url: docs/runbooks/certificates-and-keys.md#a-certificate-expires

  # The issuing CA ends in ten days.
  - interval: 1m
    input_series:
      - series: 'reeve_certificate_not_after_timestamp_seconds{job="reeve-registry", instance="n1", role="node"}'
        values: '518400x200'
      - series: 'reeve_certificate_not_after_timestamp_seconds{job="reeve-registry", instance="n1", role="issuer"}'
        values: '864000x200'
      - series: 'reeve_certificate_not_after_timestamp_seconds{job="reeve-registry", instance="n1", role="root"}'
        values: '345600000x200'
    alert_rule_test:
      - eval_time: 2h
        alertname: CertExpires
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
              instance: n1
              role: issuer
            exp_annotations:
              summary: A certificate of n1 is about to expire
              description: The issuer certificate expires in 9d 22h 0m 0s. After that, it is rejected.
              runbook_url: docs/runbooks/certificates-and-keys.md#a-certificate-expires
          - exp_labels:
              severity: warning
              job: reeve-registry
              instance: n1
              role: issuer
            exp_annotations:
              summary: A certificate of n1 expires soon
              description: The issuer certificate expires in 9d 22h 0m 0s.
              runbook_url: docs/runbooks/certificates-and-keys.md#a-certificate-expires

  # A node renews at half of its certificate's life.
  - interval: 1m
    input_series:
      - series: 'reeve_certificate_not_after_timestamp_seconds{job="reeve-registry", instance="n1", role="node"}'
        values: '311040x200'
      - series: 'reeve_certificate_not_after_timestamp_seconds{job="reeve-registry", instance="n1", role="issuer"}'
        values: '8640000x200'
      - series: 'reeve_certificate_not_after_timestamp_seconds{job="reeve-registry", instance="n1", role="root"}'
        values: '345600000x200'
    alert_rule_test:
      - eval_time: 2h
        alertname: CertExpires
        exp_alerts: []

  # Backups are due each hour; after a few, no more are kept. A node that never kept one changes nothing.
  - interval: 1m
    input_series:
      - series: 'reeve_registry_backup_every_seconds{job="reeve-registry", instance="n1"}'
        values: '3600x400'
      - series: 'reeve_registry_backup_last_success_timestamp_seconds{job="reeve-registry", instance="n1"}'
        values: '0x59 3600x60 7200x300'
      - series: 'reeve_registry_backup_last_success_timestamp_seconds{job="reeve-registry", instance="n2"}'
        values: '0x400'
    alert_rule_test:
      - eval_time: 200m
        alertname: RegistryBackupStale
        exp_alerts: []
      - eval_time: 270m
        alertname: RegistryBackupStale
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
            exp_annotations:
              summary: The registry reeve-registry is not backed up
              description: No backup has been stored and verified for twice the backup interval, by default for two hours. `reeve status` shows the age and the cause.
              runbook_url: docs/runbooks/backups-failing.md#registry-backups

  # Automatic backups: nothing changes for three hours, and then a change waits.
  - interval: 1m
    input_series:
      - series: 'reeve_registry_backup_every_seconds{job="reeve-registry", instance="n1"}'
        values: '0x400'
      - series: 'reeve_registry_backup_last_success_timestamp_seconds{job="reeve-registry", instance="n1"}'
        values: '60x400'
      - series: 'reeve_registry_backup_waiting_seconds{job="reeve-registry", instance="n1"}'
        values: '0x179 0+60x220'
    alert_rule_test:
      - eval_time: 290m
        alertname: RegistryBackupStale
        exp_alerts: []
      - eval_time: 320m
        alertname: RegistryBackupStale
        exp_alerts:
          - exp_labels:
              severity: critical
              job: reeve-registry
            exp_annotations:
              summary: The registry reeve-registry is not backed up
              description: No backup has been stored and verified for twice the backup interval, by default for two hours. `reeve status` shows the age and the cause.
              runbook_url: docs/runbooks/backups-failing.md#registry-backups

  # Nobody asked for backups.
  - interval: 1m
    input_series:
      - series: 'reeve_registry_backup_every_seconds{job="reeve-registry", instance="n1"}'
        values: '0x400'
      - series: 'reeve_registry_backup_last_success_timestamp_seconds{job="reeve-registry", instance="n1"}'
        values: '0x400'
    alert_rule_test:
      - eval_time: 300m
        alertname: RegistryBackupStale
        exp_alerts: []

  # One of three clocks runs away; a leader that comes after sees the same.
  - interval: 1m
    input_series:
      - series: 'reeve_raft_clock_offset_seconds{job="reeve-registry", instance="n1", peer="1"}'
        values: '0x10 stale'
      - series: 'reeve_raft_clock_offset_seconds{job="reeve-registry", instance="n1", peer="2"}'
        values: '0 -1x9 stale'
      - series: 'reeve_raft_clock_offset_seconds{job="reeve-registry", instance="n1", peer="3"}'
        values: '0x4 -90x5 stale'
      - series: 'reeve_raft_clock_offset_seconds{job="reeve-registry", instance="n2", peer="3"}'
        values: '_x10 -90x20'
    alert_rule_test:
      - eval_time: 8m
        alertname: RegistryClockOff
        exp_alerts: []
      - eval_time: 14m
        alertname: RegistryClockOff
        exp_alerts:
          - exp_labels:
              severity: warning
              job: reeve-registry
              peer: "3"
            exp_annotations:
              summary: The clock of node 3 of reeve-registry is wrong
              description: It differs by 1m 30s from the median of the voters' clocks.
              runbook_url: docs/runbooks/registry.md#a-wrong-clock
