# Alerts on the registry. Scrape each cluster as one job whose name begins with `reeve-registry` (see docs/reference/metrics.md),
# because the nodes of a job are compared with each other. docs/runbooks explains the thresholds.
# The rules are generated from the declarations in crates/domain/src/monitoring/alert.
groups:
  - name: reeve-registry
    rules:
      - alert: AgentSilent
        expr: |
          time() - max by (job, agent) (reeve_agent_last_heartbeat_timestamp_seconds) > 60
            unless on (job, agent) reeve_standby_streaming == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Agent {{ $labels.agent }} of {{ $labels.job }} sends no heartbeats"
          description: "Its last heartbeat was {{ $value | humanizeDuration }} ago. Operations on its tenants wait."
          runbook_url: docs/runbooks/agent-down.md#no-heartbeats

      - alert: AlertLeftOut
        expr: max by (job) (increase(reeve_alert_deliveries_total{result="left_out"}[1h])) > 0
        labels:
          severity: warning
        annotations:
          summary: "A receiver of {{ $labels.job }} rejected an alert"
          description: "It was shortened or skipped, so that later alerts can be delivered."
          runbook_url: docs/runbooks/alerts-not-delivered.md#an-alert-was-skipped

      - alert: AlertsUntold
        expr: max by (job) (reeve_alerts_untold) > 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "Alerts of {{ $labels.job }} are not reaching a receiver"
          description: "{{ $value }} alert state changes are waiting for delivery."
          runbook_url: docs/runbooks/alerts-not-delivered.md#a-receiver-fails

      - alert: AuditChainBroken
        expr: reeve_audit_chain_ok == 0
        labels:
          severity: critical
        annotations:
          summary: "An audit chain at {{ $labels.instance }} is broken"
          description: "An audit record in this node's archive is changed, missing or out of order."
          runbook_url: docs/runbooks/audit-log.md#a-nodes-audit-chain-is-broken

      - alert: AuditStoreDamaged
        expr: max by (job) (reeve_audit_store_problems) > 0
        labels:
          severity: critical
        annotations:
          summary: "Signed audit records of {{ $labels.job }} are missing or were changed"
          description: "Problems that the last verification found: {{ $value }}. `reeve audit status` names the first."
          runbook_url: docs/runbooks/audit-log.md#the-audit-store-is-damaged

      - alert: AuditStoreNotVerified
        expr: max by (job) (reeve_audit_store_unverified) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The audit stores of {{ $labels.job }} cannot be verified"
          description: "A loss of records would go unnoticed. `reeve audit status` shows why."
          runbook_url: docs/runbooks/audit-log.md#the-stores-are-not-verified

      - alert: AuditVerifyStale
        expr: |
          time() - reeve_audit_last_verify_timestamp_seconds > 25 * 3600
            unless (delta(reeve_audit_verified_revision[10m]) > 0 and resets(reeve_audit_verified_revision[25h]) < 3)
        for: 60m
        labels:
          severity: critical
        annotations:
          summary: "The audit chains at {{ $labels.instance }} are not checked"
          description: "This node has not finished verifying its audit log for more than 25 hours."
          runbook_url: docs/runbooks/audit-log.md#a-node-does-not-verify-its-log

      - alert: AuthFailureBurst
        expr: sum by (job) (rate(reeve_rpc_server_call_duration_seconds_count{rpc_response_status_code=~"UNAUTHENTICATED|PERMISSION_DENIED"}[5m])) > 10
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Many calls to {{ $labels.job }} fail authentication or authorization"
          description: "{{ $value | humanize }} calls per second fail with UNAUTHENTICATED or PERMISSION_DENIED."
          runbook_url: docs/runbooks/cannot-connect.md#the-registry-rejects-many-calls

      - alert: BackupCopyBehind
        expr: max by (job, store) (reeve_backup_copy_lag_seconds) > 1800
        labels:
          severity: warning
        annotations:
          summary: "Store {{ $labels.store }} of {{ $labels.job }} is more than 30 minutes behind its original"
          description: "`reeve backup store ls` shows what is missing, and why."
          runbook_url: docs/runbooks/backups-failing.md#the-second-copy

      - alert: BackupOverdue
        expr: max by (job, group) (reeve_backups_overdue) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Backups of group {{ $labels.group }} of {{ $labels.job }} are overdue"
          description: "Tenants that have missed their scheduled backup: {{ $value }}. `reeve alert ls` names the first."
          runbook_url: docs/runbooks/backups-failing.md#tenant-backups

      - alert: BaseBackupDamaged
        expr: max by (job, group) (reeve_base_backup_damaged) > 0
        labels:
          severity: warning
        annotations:
          summary: "A base backup of group {{ $labels.group }} of {{ $labels.job }} is damaged"
          description: "No new full base backup has finished yet. `reeve backup base ls` shows the details."
          runbook_url: docs/runbooks/backups-failing.md#a-base-backup-is-damaged

      - alert: CertExpires
        expr: |
          reeve_certificate_not_after_timestamp_seconds{role="node"} - time() < 3 * 86400
            or reeve_certificate_not_after_timestamp_seconds{role=~"issuer|root"} - time() < 60 * 86400
        for: 60m
        labels:
          severity: warning
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires soon"
          description: "The {{ $labels.role }} certificate expires in {{ $value | humanizeDuration }}."
          runbook_url: docs/runbooks/certificates-and-keys.md#a-certificate-expires

      - alert: CertExpires
        expr: |
          reeve_certificate_not_after_timestamp_seconds{role="node"} - time() < 86400
            or reeve_certificate_not_after_timestamp_seconds{role=~"issuer|root"} - time() < 14 * 86400
        for: 60m
        labels:
          severity: critical
        annotations:
          summary: "A certificate of {{ $labels.instance }} is about to expire"
          description: "The {{ $labels.role }} certificate expires in {{ $value | humanizeDuration }}. After that, it is rejected."
          runbook_url: docs/runbooks/certificates-and-keys.md#a-certificate-expires

      - alert: CollationVersionsDiffer
        expr: max by (job, group) (reeve_group_collations_differ) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The members of group {{ $labels.group }} of {{ $labels.job }} may sort text differently"
          description: "A standby may give wrong results. `reeve alert ls` shows each member's version."
          runbook_url: docs/runbooks/data-damaged.md#collation-versions-differ

      - alert: CredentialOverdue
        expr: |
          max by (job) (time() - (reeve_credential_oldest_timestamp_seconds > 0))
            > 1.1 * max by (job) (reeve_rotation_every_seconds > 0)
        for: 60m
        labels:
          severity: warning
        annotations:
          summary: "A credential in {{ $labels.job }} is overdue for rotation"
          description: "The oldest was published {{ $value | humanizeDuration }} ago."
          runbook_url: docs/runbooks/certificates-and-keys.md#a-password-is-overdue

      - alert: EncryptionMissing
        expr: max by (job, group) (reeve_group_encryption_missing) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.job }} lacks the encryption at rest that is required of it"
          description: "A member is neither encrypted nor attested. `reeve encryption status` shows which."
          runbook_url: docs/runbooks/data-exposed.md#encryption-is-missing

      - alert: GroupWithoutPrimary
        expr: max by (job, group) (reeve_group_has_primary) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.job }} has no primary"
          description: "Its tenants cannot write. `reeve group get {{ $labels.group }}` shows what the failover waits for."
          runbook_url: docs/runbooks/postgresql-down.md#no-primary

      - alert: IsolationAuditStale
        expr: time() - max by (job, agent) (reeve_agent_last_audit_timestamp_seconds) > 180
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The isolation check of agent {{ $labels.agent }} of {{ $labels.job }} is not completing"
          description: "It last completed {{ $value | humanizeDuration }} ago. Isolation problems on that server would go unnoticed."
          runbook_url: docs/runbooks/data-exposed.md#isolation-checks-have-stopped

      - alert: IsolationFindingCritical
        expr: max by (job, rule, region) (reeve_isolation_findings{severity="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: "Tenant isolation is broken in {{ $labels.region }} of {{ $labels.job }}"
          description: "Open findings of rule {{ $labels.rule }}: {{ $value }}. A tenant's data may be exposed."
          runbook_url: docs/runbooks/data-exposed.md#an-isolation-finding

      - alert: IsolationFindingWarning
        expr: max by (job, rule, region) (reeve_isolation_findings{severity="warning", rule!~"F16|F17"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Tenant isolation is weakened in {{ $labels.region }} of {{ $labels.job }}"
          description: "Open findings of rule {{ $labels.rule }} for five minutes: {{ $value }}."
          runbook_url: docs/runbooks/data-exposed.md#an-isolation-finding

      - alert: NoSafeStandby
        expr: max by (job, group) (reeve_group_can_fail_over) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.job }} cannot fail over"
          description: "If it loses its primary now, no standby is promoted automatically. A strict group without any standby also accepts no writes."
          runbook_url: docs/runbooks/postgresql-down.md#the-group-cannot-fail-over

      - alert: RegistryBackupStale
        expr: |
          time() - max by (job) (reeve_registry_backup_last_success_timestamp_seconds)
            > 2 * max by (job) (reeve_registry_backup_every_seconds)
            and max by (job) (reeve_registry_backup_every_seconds) > 0
            or max by (job) (reeve_registry_backup_waiting_seconds) > 7200
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "The registry {{ $labels.job }} is not backed up"
          description: "No backup has been stored and verified for twice the backup interval, by default for two hours. `reeve status` shows the age and the cause."
          runbook_url: docs/runbooks/backups-failing.md#registry-backups

      - alert: RegistryClockOff
        expr: max by (job, peer) (abs(reeve_raft_clock_offset_seconds)) > 5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock of node {{ $labels.peer }} of {{ $labels.job }} is wrong"
          description: "It differs by {{ $value | humanizeDuration }} from the median of the voters' clocks."
          runbook_url: docs/runbooks/registry.md#a-wrong-clock

      - alert: RegistryDataDamaged
        expr: time() - reeve_data_damage_last_timestamp_seconds < 86400
        labels:
          severity: critical
        annotations:
          summary: "Damaged data was found on the disk of {{ $labels.instance }}"
          description: "Damage was found in its {{ $labels.part }} within the last day. The node's log names the file and offset."
          runbook_url: docs/runbooks/registry.md#damaged-files

      - alert: RegistryDiskFull
        expr: reeve_disk_full == 1
        labels:
          severity: critical
        annotations:
          summary: "The data disk of {{ $labels.instance }} is full"
          description: "The node serves reads but accepts no changes. If a majority of the nodes are full, all writes fail."
          runbook_url: docs/runbooks/registry.md#the-disk-is-filling-up

      - alert: RegistryDiskLow
        expr: reeve_data_disk_free_bytes / reeve_data_disk_total_bytes < 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The data disk of {{ $labels.instance }} is filling up"
          description: "{{ $value | humanizePercentage }} is free."
          runbook_url: docs/runbooks/registry.md#the-disk-is-filling-up

      - alert: RegistryDiskLow
        expr: reeve_data_disk_free_bytes / reeve_data_disk_total_bytes < 0.05
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The data disk of {{ $labels.instance }} is nearly full"
          description: "{{ $value | humanizePercentage }} is free. A node that cannot write its log stops."
          runbook_url: docs/runbooks/registry.md#the-disk-is-filling-up

      - alert: RegistryDiskSlow
        expr: reeve_disk_slow == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is too slow for a leader"
          description: "Log flushes take longer than disk.slow_flush_ms. Leadership moves to a node with a healthy disk, if there is one."
          runbook_url: docs/runbooks/registry.md#a-slow-disk

      - alert: RegistryErrors
        expr: |
          sum by (job) (rate(reeve_rpc_server_call_duration_seconds_count{rpc_response_status_code=~"UNKNOWN|DEADLINE_EXCEEDED|INTERNAL|UNAVAILABLE|DATA_LOSS"}[5m]))
            / sum by (job) (rate(reeve_rpc_server_call_duration_seconds_count[5m])) > 0.01
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Calls to {{ $labels.job }} fail"
          description: "{{ $value | humanizePercentage }} of all calls fail with a server error."
          runbook_url: docs/runbooks/registry.md#calls-fail

      - alert: RegistryErrors
        expr: |
          sum by (job) (rate(reeve_rpc_server_call_duration_seconds_count{rpc_response_status_code=~"UNKNOWN|DEADLINE_EXCEEDED|INTERNAL|UNAVAILABLE|DATA_LOSS"}[5m]))
            / sum by (job) (rate(reeve_rpc_server_call_duration_seconds_count[5m])) > 0.05
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Many calls to {{ $labels.job }} fail"
          description: "{{ $value | humanizePercentage }} of all calls fail with a server error."
          runbook_url: docs/runbooks/registry.md#calls-fail

      - alert: RegistryInsufficientMembers
        expr: sum by (job) (up{job=~"reeve-registry.*"}) < (count by (job) (up{job=~"reeve-registry.*"}) + 1) / 2
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "Most nodes of {{ $labels.job }} are down"
          description: "Nodes that still respond: {{ $value }}. That is less than a quorum."
          runbook_url: docs/runbooks/registry.md#prometheus-cannot-reach-a-node

      - alert: RegistryLeaderFlapping
        expr: max by (job) (increase(reeve_raft_leader_changes_total[15m])) >= 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The leader of {{ $labels.job }} keeps changing"
          description: "{{ $value | humanize }} leader changes in 15 minutes. Each delays writes by about a second."
          runbook_url: docs/runbooks/registry.md#the-leader-keeps-changing

      - alert: RegistryLoopFailing
        expr: reeve_loop_failing == 1
        labels:
          severity: critical
        annotations:
          summary: "The loop {{ $labels.loop }} of {{ $labels.instance }} has crashed"
          description: "The node starts it again, but its work may not be done."
          runbook_url: docs/runbooks/registry.md#a-background-loop-crashes

      - alert: RegistryNoLeader
        expr: max by (job) (reeve_raft_has_leader) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The registry {{ $labels.job }} has no leader"
          description: "No node has had a leader with a quorum for a minute. Writes fail, and tenants resolve from stale data for 15 minutes."
          runbook_url: docs/runbooks/registry.md#no-leader

      - alert: RegistryNodeDown
        expr: up{job=~"reeve-registry.*"} == 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} of {{ $labels.job }} is down"
          description: "It has not responded for three minutes. After exit status 70 it is not restarted automatically; its last log line says why."
          runbook_url: docs/runbooks/registry.md#a-node-is-down

      - alert: RegistryOneFailureFromOutage
        expr: |
          sum by (job) (reeve_raft_is_voter * reeve_raft_has_leader)
            == floor(max by (job) (reeve_raft_voters) / 2) + 1
            and max by (job) (reeve_raft_voters) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The registry {{ $labels.job }} is one failure from an outage"
          description: "{{ $value }} voters follow a leader, exactly a quorum: the next node that fails stops all writes."
          runbook_url: docs/runbooks/registry.md#a-node-is-cut-off-or-behind

      - alert: RegistryPeerLagging
        expr: max by (job, peer) (reeve_raft_peer_lag_entries) > 1000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.peer }} of {{ $labels.job }} is falling behind"
          description: "It is {{ $value }} log entries behind the leader. It does not help to commit writes, and its reads are stale."
          runbook_url: docs/runbooks/registry.md#a-node-is-cut-off-or-behind

      - alert: RegistrySlow
        expr: histogram_quantile(0.99, sum by (job, le) (rate(reeve_rpc_server_call_duration_seconds_bucket{rpc_method="reeve.v1.ResolverService/Resolve"}[5m]))) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Resolving at {{ $labels.job }} is slow"
          description: "The p99 latency of Resolve is {{ $value | humanizeDuration }}. It is normally under a millisecond."
          runbook_url: docs/runbooks/registry.md#slow-resolves

      - alert: RegistrySlowCommit
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(reeve_raft_proposal_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Writes on {{ $labels.instance }} are slow"
          description: "The p99 latency of writes is {{ $value | humanizeDuration }}."
          runbook_url: docs/runbooks/registry.md#slow-writes

      - alert: RegistrySlowFsync
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(reeve_raft_log_fsync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow"
          description: "The p99 latency of log flushes is {{ $value | humanizeDuration }}."
          runbook_url: docs/runbooks/registry.md#a-slow-disk

      - alert: RegistrySnapshotOwed
        expr: reeve_raft_snapshot_owed == 1 unless reeve_disk_full == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot write a snapshot"
          description: "Every attempt has failed for 15 minutes. The log keeps growing, and will eventually fill the disk."
          runbook_url: docs/runbooks/registry.md#snapshots-fail

      - alert: RegistryStateDiverged
        expr: |
          max by (job) (reeve_state_checksum) != min by (job) (reeve_state_checksum)
            and max by (job) (reeve_state_revision) == min by (job) (reeve_state_revision)
            or time() - max by (job) (reeve_state_differed_last_timestamp_seconds) < 86400
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The states of the nodes of {{ $labels.job }} have diverged"
          description: "Within the last day, nodes had different states at the same log position. Until the diverged node has exited, responses depend on the node."
          runbook_url: docs/runbooks/registry.md#nodes-disagree

      - alert: RegistryVoterSilent
        expr: max by (job, peer) (reeve_raft_peer_silent_seconds) > 10
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "The leader of {{ $labels.job }} cannot reach node {{ $labels.peer }}"
          description: "It has not responded for {{ $value | humanizeDuration }}. The cluster tolerates one failure fewer."
          runbook_url: docs/runbooks/registry.md#a-node-is-cut-off-or-behind

      - alert: ReplicationSlotLost
        expr: max by (job, group, agent) (reeve_standby_slot_lost) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Standby {{ $labels.agent }} of group {{ $labels.group }} has lost its replication slot"
          description: "The primary has removed WAL that it needs, so it must be cloned again."
          runbook_url: docs/runbooks/postgresql-down.md#replication-lag

      - alert: RestartPending
        expr: max by (job, group) (reeve_group_restart_pending) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "PostgreSQL of group {{ $labels.group }} was updated and needs a restart"
          description: "Until then, PL/pgSQL and replication may fail to load."
          runbook_url: docs/runbooks/postgresql-down.md#a-restart-is-pending

      - alert: RestoreDrillFailed
        expr: max by (job, group) (reeve_restore_drills{result="failed"}) > 0
        labels:
          severity: warning
        annotations:
          summary: "A restore drill failed in group {{ $labels.group }} of {{ $labels.job }}"
          description: "Tenants whose backup could not be restored: {{ $value }}. `reeve alert ls` names the first."
          runbook_url: docs/runbooks/restore-failed.md#correct-the-cause

      - alert: RestoreFailed
        expr: max by (job, group) (reeve_restores_failed) > 0
        labels:
          severity: warning
        annotations:
          summary: "A restore failed in group {{ $labels.group }} of {{ $labels.job }}"
          description: "Tenants whose last restore failed: {{ $value }}. `reeve alert ls` names the first."
          runbook_url: docs/runbooks/restore-failed.md#correct-the-cause

      - alert: ServerReverted
        expr: max by (job, group) (reeve_group_reverted) > 0
        labels:
          severity: critical
        annotations:
          summary: "The primary of group {{ $labels.group }} of {{ $labels.job }} went back in time"
          description: "It is closed to its tenants. `reeve group get {{ $labels.group }}` shows what was found, and your choices."
          runbook_url: docs/runbooks/went-back-in-time.md#choose-how-to-continue

      - alert: StandbyDown
        expr: |
          max by (job, group, agent) (reeve_standby_streaming) == 0
            unless on (job, group) reeve_group_has_primary == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Standby {{ $labels.agent }} of group {{ $labels.group }} does not stream"
          description: "It serves no reads and protects no commits."
          runbook_url: docs/runbooks/postgresql-down.md#a-standby-is-down

      - alert: StreamDown
        expr: max by (job, group, stream) (reeve_cdc_stream_down) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Change stream {{ $labels.stream }} of group {{ $labels.group }} has failed or stopped"
          description: "Its sink gets no changes, or none of some tables."
          runbook_url: docs/runbooks/events-not-delivered.md#a-stream-is-down

      - alert: StreamLagging
        expr: |
          max by (job, group, stream) (reeve_cdc_lag_seconds) >= 300
            or max by (job, group, stream) (reeve_cdc_lag_bytes) >= 512 * 1024 * 1024
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Change stream {{ $labels.stream }} of group {{ $labels.group }} is far behind"
          description: "Its sink's rows are out of date, and the primary keeps WAL for it."
          runbook_url: docs/runbooks/events-not-delivered.md#a-stream-is-behind

      - alert: WalArchiveStalled
        expr: |
          max by (job, group) (reeve_wal_archive_up_to_date) == 0
            and on (job, group) (reeve_backup_oldest_timestamp_seconds or reeve_backups_missing > 0)
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The WAL archive of group {{ $labels.group }} of {{ $labels.job }} is not up to date"
          description: "Its tenants cannot be restored to the present. `reeve backup ls TENANT` shows why."
          runbook_url: docs/runbooks/backups-failing.md#archiving-has-stalled

      - alert: WebhookFailing
        expr: max by (job, webhook) (reeve_webhook_failing_seconds) >= 300 or max by (job, webhook) (reeve_webhook_missed_events) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Lifecycle events of {{ $labels.job }} do not reach webhook {{ $labels.webhook }}"
          description: "It has been failing for 5 minutes, or has missed events. `reeve webhook ls` shows why."
          runbook_url: docs/runbooks/events-not-delivered.md#a-webhook-fails
