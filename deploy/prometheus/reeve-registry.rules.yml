# Alerts of the registry. Scrape each cluster as one job whose name begins with `reeve-registry` (docs/metrics.md
# shows how): nodes of one job are compared with each other. Numbers explain themselves in docs/runbooks.
groups:
  - name: reeve-registry
    rules:
      # --- Who leads, and how many are left -------------------------------------------------------------
      - alert: RegistryNoLeader
        expr: max by (job) (reeve_raft_has_leader) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The registry {{ $labels.job }} has no leader
          description: No node has heard of a leader with a quorum for a minute. Writes fail; answers go on from what each node has, for 15 minutes.
          runbook_url: docs/runbooks/RegistryNoLeader.md

      - alert: RegistryInsufficientMembers
        expr: sum by (job) (up{job=~"reeve-registry.*"}) < (count by (job) (up{job=~"reeve-registry.*"}) + 1) / 2
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: Most nodes of {{ $labels.job }} are down
          description: "Nodes that still answer: {{ $value }}. That is no quorum."
          runbook_url: docs/runbooks/RegistryInsufficientMembers.md

      # The leader notices before Prometheus does. A restart takes less than that.
      - alert: RegistryVoterSilent
        expr: max by (job, peer) (reeve_raft_peer_silent_seconds) > 10
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: The leader of {{ $labels.job }} does not reach node {{ $labels.peer }}
          description: It has not answered for {{ $value | humanizeDuration }}. The cluster has one node less to lose.
          runbook_url: docs/runbooks/RegistryVoterSilent.md

      # A node that ended for good says nothing more, and its cluster goes on: nobody else would notice.
      - alert: RegistryNodeDown
        expr: up{job=~"reeve-registry.*"} == 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} of {{ $labels.job }} is down
          description: "It has not answered for three minutes. If it ended with status 70 nothing starts it again: its last line says why."
          runbook_url: docs/runbooks/RegistryNodeDown.md

      # Voters that answer and hear of a leader. One node alone has nothing to lose, and is not told so.
      - alert: RegistryOneFailureFromOutage
        expr: |
          sum by (job) (reeve_raft_is_voter * reeve_raft_has_leader)
            == floor(max by (job) (reeve_raft_voters) / 2) + 1
            and max by (job) (reeve_raft_voters) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The registry {{ $labels.job }} bears no further loss
          description: "{{ $value }} voters follow a leader, exactly a quorum: the next node that fails stops all writes."
          runbook_url: docs/runbooks/RegistryOneFailureFromOutage.md

      - alert: RegistryLeaderFlapping
        expr: max by (job) (increase(reeve_raft_leader_changes_total[15m])) >= 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The leader of {{ $labels.job }} keeps changing
          description: "{{ $value | humanize }} leaders began within 15 minutes. Each change holds writes up for about a second."
          runbook_url: docs/runbooks/RegistryLeaderFlapping.md

      - alert: RegistryPeerLagging
        expr: max by (job, peer) (reeve_raft_peer_lag_entries) > 1000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.peer }} of {{ $labels.job }} falls behind
          description: It lacks {{ $value }} entries of the leader's log. It does not count for the next entries, and its answers are old.
          runbook_url: docs/runbooks/RegistryPeerLagging.md

      # --- How fast it is -------------------------------------------------------------------------------
      # A vote is flushed before it is given, and whoever asks for it waits as long as an election takes: 300 ms. Where all
      # disks are slower than that nobody is elected any more, so this is said long before.
      - alert: RegistrySlowFsync
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(reeve_raft_log_fsync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The disk of {{ $labels.instance }} is slow
          description: One flush of the log in a hundred takes {{ $value | humanizeDuration }} or longer.
          runbook_url: docs/runbooks/RegistrySlowFsync.md

      - alert: RegistrySlowCommit
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(reeve_raft_proposal_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Changes at {{ $labels.instance }} are slow
          description: One change in a hundred takes {{ $value | humanizeDuration }} or longer from proposal to answer.
          runbook_url: docs/runbooks/RegistrySlowCommit.md

      - alert: RegistrySlow
        expr: histogram_quantile(0.99, sum by (job, le) (rate(reeve_rpc_server_call_duration_seconds_bucket{rpc_method="reeve.v1.ResolverService/Resolve"}[5m]))) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Resolving at {{ $labels.job }} is slow
          description: One answer in a hundred takes {{ $value | humanizeDuration }} or longer; from memory it takes less than a millisecond.
          runbook_url: docs/runbooks/RegistrySlow.md

      # --- What callers meet ----------------------------------------------------------------------------
      - alert: RegistryErrors
        expr: |
          sum by (job) (rate(reeve_rpc_server_call_duration_seconds_count{rpc_response_status_code=~"UNKNOWN|DEADLINE_EXCEEDED|INTERNAL|UNAVAILABLE|DATA_LOSS"}[5m]))
            / sum by (job) (rate(reeve_rpc_server_call_duration_seconds_count[5m])) > 0.01
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Calls to {{ $labels.job }} fail
          description: "{{ $value | humanizePercentage }} of all calls fail through no fault of the caller."
          runbook_url: docs/runbooks/RegistryErrors.md

      - alert: RegistryErrors
        expr: |
          sum by (job) (rate(reeve_rpc_server_call_duration_seconds_count{rpc_response_status_code=~"UNKNOWN|DEADLINE_EXCEEDED|INTERNAL|UNAVAILABLE|DATA_LOSS"}[5m]))
            / sum by (job) (rate(reeve_rpc_server_call_duration_seconds_count[5m])) > 0.05
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Many calls to {{ $labels.job }} fail
          description: "{{ $value | humanizePercentage }} of all calls fail through no fault of the caller."
          runbook_url: docs/runbooks/RegistryErrors.md

      - alert: AuthFailureBurst
        expr: sum by (job) (rate(reeve_rpc_server_call_duration_seconds_count{rpc_response_status_code=~"UNAUTHENTICATED|PERMISSION_DENIED"}[5m])) > 10
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Many calls to {{ $labels.job }} are not allowed
          description: "{{ $value | humanize }} calls a second are turned away for who makes them."
          runbook_url: docs/runbooks/AuthFailureBurst.md

      # --- What it stands on ----------------------------------------------------------------------------
      - alert: RegistryDiskLow
        expr: reeve_data_disk_free_bytes / reeve_data_disk_total_bytes < 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The data disk of {{ $labels.instance }} fills up
          description: "{{ $value | humanizePercentage }} is free."
          runbook_url: docs/runbooks/RegistryDiskLow.md

      - alert: RegistryDiskLow
        expr: reeve_data_disk_free_bytes / reeve_data_disk_total_bytes < 0.05
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The data disk of {{ $labels.instance }} is nearly full
          description: "{{ $value | humanizePercentage }} is free. A node that cannot write its log stops."
          runbook_url: docs/runbooks/RegistryDiskLow.md

      - alert: RegistryDiskFull
        expr: reeve_disk_full == 1
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no room for changes"
          description: "It answers reads and takes no change. With a majority of such nodes nothing can be changed."
          runbook_url: docs/runbooks/RegistryDiskFull.md

      - alert: RegistryDiskSlow
        expr: reeve_disk_slow == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The disk of {{ $labels.instance }} is too slow for a leader
          description: "Flushes of its log take longer than disk.slow_flush_ms; another node leads, if one has a better disk."
          runbook_url: docs/runbooks/RegistryDiskSlow.md

      # A full disk takes no snapshot either, and RegistryDiskFull says that once.
      - alert: RegistrySnapshotOwed
        expr: reeve_raft_snapshot_owed == 1 unless reeve_disk_full == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot write a snapshot"
          description: "It has tried for a quarter of an hour. Its log grows until it can, and fills the disk in the end."
          runbook_url: docs/runbooks/RegistrySnapshotOwed.md

      # The timestamp is 0 on a node that found nothing since its start.
      - alert: RegistryClockOff
        expr: max by (job, peer) (abs(reeve_raft_clock_offset_seconds)) > 5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The clock of node {{ $labels.peer }} of {{ $labels.job }} is wrong
          description: It is {{ $value | humanizeDuration }} from the clock in the middle of its group.
          runbook_url: docs/runbooks/RegistryClockOff.md

      - alert: RegistryDataDamaged
        expr: time() - reeve_data_damage_last_timestamp_seconds < 86400
        labels:
          severity: critical
        annotations:
          summary: The disk of {{ $labels.instance }} gave back something else than was written
          description: "Damage was found in its {{ $labels.part }} within the last day; its log names the file and the place."
          runbook_url: docs/runbooks/RegistryDataDamaged.md

      # Nodes at the same revision have the same state, or one of them is wrong. They compare themselves, too, and the odd
      # one ends: then those that remain say so.
      - alert: RegistryStateDiverged
        expr: |
          max by (job) (reeve_state_checksum) != min by (job) (reeve_state_checksum)
            and max by (job) (reeve_state_revision) == min by (job) (reeve_state_revision)
            or time() - max by (job) (reeve_state_differed_last_timestamp_seconds) < 86400
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Nodes of {{ $labels.job }} differ in what they know
          description: At least two had another state at one place in the log within the last day. Until the odd one has ended, answers depend on who is asked.
          runbook_url: docs/runbooks/RegistryStateDiverged.md

      - alert: AuditChainBroken
        expr: reeve_audit_chain_ok == 0
        labels:
          severity: critical
        annotations:
          summary: An audit chain at {{ $labels.instance }} is broken
          description: A record was changed, is missing or stands out of place in this node's archive.
          runbook_url: docs/runbooks/AuditChainBroken.md

      # The first check of a long history takes hours. One that begins anew again and again never ends.
      - alert: AuditVerifyStale
        expr: |
          time() - reeve_audit_last_verify_timestamp_seconds > 25 * 3600
            unless (delta(reeve_audit_verified_revision[10m]) > 0 and resets(reeve_audit_verified_revision[25h]) < 3)
        for: 1h
        labels:
          severity: critical
        annotations:
          summary: The audit chains at {{ $labels.instance }} are not checked
          description: This node has not read its audit chains to their ends for more than 25 hours.
          runbook_url: docs/runbooks/AuditVerifyStale.md

      # Where none is scheduled, none is missed. A node that does not see the shelf shows 0; the newest counts.
      - alert: RegistryBackupStale
        expr: |
          time() - max by (job) (reeve_registry_backup_last_success_timestamp_seconds)
            > 2 * max by (job) (reeve_registry_backup_every_seconds)
            and max by (job) (reeve_registry_backup_every_seconds) > 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: The registry {{ $labels.job }} is not backed up
          description: No backup was kept and read back within twice the time that one is due in.
          runbook_url: docs/runbooks/RegistryBackupStale.md

      # A node's certificate lives 7 days and is renewed at half of that; a CA's is replaced by hand.
      - alert: CertExpires
        expr: |
          reeve_certificate_not_after_timestamp_seconds{role="node"} - time() < 3 * 86400
            or reeve_certificate_not_after_timestamp_seconds{role=~"issuer|root"} - time() < 60 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: A certificate of {{ $labels.instance }} ends soon
          description: The {{ $labels.role }} certificate ends in {{ $value | humanizeDuration }}.
          runbook_url: docs/runbooks/CertExpires.md

      - alert: CertExpires
        expr: |
          reeve_certificate_not_after_timestamp_seconds{role="node"} - time() < 86400
            or reeve_certificate_not_after_timestamp_seconds{role=~"issuer|root"} - time() < 14 * 86400
        for: 1h
        labels:
          severity: critical
        annotations:
          summary: A certificate of {{ $labels.instance }} is about to end
          description: The {{ $labels.role }} certificate ends in {{ $value | humanizeDuration }}. Behind that, nobody trusts it.
          runbook_url: docs/runbooks/CertExpires.md

      # --- Who works for it -----------------------------------------------------------------------------
      - alert: AgentSilent
        expr: |
          time() - max by (job, agent) (reeve_agent_last_heartbeat_timestamp_seconds) > 60
            unless on (job, agent) reeve_standby_streaming == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Agent {{ $labels.agent }} of {{ $labels.job }} is silent
          description: Nothing was heard of it for {{ $value | humanizeDuration }}. Operations on its tenants wait.
          runbook_url: docs/runbooks/AgentSilent.md

      # --- Groups with standbys -------------------------------------------------------------------------
      - alert: GroupWithoutPrimary
        expr: max by (job, group) (reeve_group_has_primary) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: Group {{ $labels.group }} of {{ $labels.job }} has no primary
          description: Its tenants cannot write. `reeve group get {{ $labels.group }}` shows what the failover waits for.
          runbook_url: docs/runbooks/GroupWithoutPrimary.md

      - alert: NoSafeStandby
        expr: max by (job, group) (reeve_group_can_fail_over) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Group {{ $labels.group }} of {{ $labels.job }} cannot fail over
          description: If it loses its primary now, no standby is promoted automatically. A strict group without any standby also accepts no writes.
          runbook_url: docs/runbooks/NoSafeStandby.md

      - alert: StandbyDown
        expr: |
          max by (job, group, agent) (reeve_standby_streaming) == 0
            unless on (job, group) reeve_group_has_primary == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Standby {{ $labels.agent }} of group {{ $labels.group }} does not stream
          description: It serves no reads and protects no commits.
          runbook_url: docs/runbooks/StandbyDown.md

      - alert: ReplicationSlotLost
        expr: max by (job, group, agent) (reeve_standby_slot_lost) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Standby {{ $labels.agent }} of group {{ $labels.group }} has lost its replication slot
          description: The primary has removed WAL that it needs, so it must be cloned again.
          runbook_url: docs/runbooks/ReplicationSlotLost.md

      # --- Whether tenants stay behind their own walls ----------------------------------------------------
      - alert: IsolationFindingCritical
        expr: max by (job, rule, region) (reeve_isolation_findings{severity="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: A wall between tenants is broken in {{ $labels.region }} of {{ $labels.job }}
          description: "Open findings of rule {{ $labels.rule }}: {{ $value }}. Somebody may read or write what is not theirs."
          runbook_url: docs/runbooks/IsolationFindingCritical.md

      - alert: IsolationFindingWarning
        expr: max by (job, rule, region) (reeve_isolation_findings{severity="warning"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: One wall of two is weaker than it should be in {{ $labels.region }} of {{ $labels.job }}
          description: "Open findings of rule {{ $labels.rule }} for five minutes: {{ $value }}."
          runbook_url: docs/runbooks/IsolationFindingWarning.md

      - alert: CredentialOverdue
        expr: |
          max by (job) (time() - (reeve_credential_oldest_timestamp_seconds > 0))
            > 1.1 * max by (job) (reeve_rotation_every_seconds > 0)
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: A credential in {{ $labels.job }} is older than its schedule lets it be
          description: The oldest is of {{ $value | humanizeDuration }} ago.
          runbook_url: docs/runbooks/CredentialOverdue.md

      - alert: AlertsUntold
        expr: max by (job) (reeve_alerts_untold) > 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: The webhook of {{ $labels.job }} does not take alerts
          description: "{{ $value }} turns of alerts wait to be told. Nobody is woken by them."
          runbook_url: docs/runbooks/AlertsUntold.md

      - alert: AlertLeftOut
        expr: max by (job) (increase(reeve_alert_deliveries_total{result="left_out"}[1h])) > 0
        labels:
          severity: warning
        annotations:
          summary: The webhook of {{ $labels.job }} refuses an alert for what it says
          description: It was left out so that others arrive. Nobody was woken by it.
          runbook_url: docs/runbooks/AlertLeftOut.md

      - alert: IsolationAuditStale
        expr: time() - max by (job, agent) (reeve_agent_last_audit_timestamp_seconds) > 180
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: The walls beside agent {{ $labels.agent }} of {{ $labels.job }} are not looked at
          description: Its audit last came to an end {{ $value | humanizeDuration }} ago. No finding there is no proof.
          runbook_url: docs/runbooks/IsolationAuditStale.md
