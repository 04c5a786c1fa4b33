//! Declares the alerts that the registry raises. Many of them also have a Prometheus rule.

use serde::{Deserialize, Serialize};

use super::declaration::{Declaration, HOUR, MINUTE, Program, PrometheusRule, SECOND};
use crate::cluster::version::{OLDEST, RELEASE_0_1, RELEASE_0_2, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5};
use crate::tenant::isolation::Severity;

/// Defines `Kind`, with one variant for each declaration.
macro_rules! kinds {
    ($($name:ident {
        when: $when:literal,
        runbook: $runbook:literal,
        prometheus: $prometheus:expr,
    })*) => {
        /// An alert that the registry raises. State stores a kind by its name.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Kind {
            $(#[doc = $when] $name,)*
        }

        impl Kind {
            /// Every kind.
            pub const ALL: [Kind; [$(Kind::$name),*].len()] = [$(Kind::$name),*];

            /// The kind's name, condition, runbook and Prometheus rules.
            pub fn declaration(self) -> Declaration {
                match self {
                    $(Kind::$name => {
                        const DECLARATION: Declaration = Declaration {
                            name: stringify!($name),
                            when: $when,
                            runbook: $runbook,
                            kind: Some(Kind::$name),
                            prometheus: $prometheus,
                        };
                        DECLARATION
                    })*
                }
            }
        }
    };
}

impl Kind {
    /// The kind's name in the API, in the CLI and in runbooks.
    pub fn name(self) -> &'static str {
        self.declaration().name
    }

    /// The path of the runbook's section in the manual.
    pub fn runbook_path(self) -> String {
        self.declaration().runbook_path()
    }
}

kinds! {
    AgentSilent {
        when: "The leader has had no heartbeat from a primary's agent for a minute. A new leader counts from its \
            election",
        runbook: "agent-down.md#no-heartbeats",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "time() - max by (job, agent) (reeve_agent_last_heartbeat_timestamp_seconds) > 60
                unless on (job, agent) reeve_standby_streaming == 0",
            delay_ms: 2 * MINUTE,
            severity: Severity::Critical,
            summary: "Agent {{ $labels.agent }} of {{ $labels.job }} sends no heartbeats",
            description: "Its last heartbeat was {{ $value | humanizeDuration }} ago. Operations on its tenants \
                wait.",
        }],
    }

    PostgresDown {
        when: "A primary has not responded to its agent for 15 s (Prometheus: a minute)",
        runbook: "postgresql-down.md#postgresql-stops-or-does-not-start",
        prometheus: &[PrometheusRule {
            program: Program::Agent,
            expr: r#"reeve_pg_up == 0
                unless on (job, instance) reeve_member_role{role=~"standby|cloning|rewinding"} == 1"#,
            delay_ms: MINUTE,
            severity: Severity::Critical,
            summary: "PostgreSQL on {{ $labels.instance }} is down",
            description: "It has not responded to its agent for a minute. Its tenants are down, unless another \
                member of its group is the primary.",
        }],
    }

    TenantsNotReady {
        when: "The agent has been unable to log in as an active tenant for a minute",
        runbook: "cannot-connect.md#a-tenant-is-not-ready",
        prometheus: &[PrometheusRule {
            // Suppressed while PostgreSQL is down, which PostgresDown reports.
            program: Program::Agent,
            expr: "count by (job, instance) (reeve_tenant_up == 0)
                unless on (job, instance) reeve_pg_up == 0",
            delay_ms: 2 * MINUTE,
            severity: Severity::Critical,
            summary: "Logins to tenant databases on {{ $labels.instance }} fail",
            description: "Tenants whose login probe fails: {{ $value }}. `reeve alert ls` names the first, and the \
                series reeve_tenant_up has the ids of all.",
        }],
    }

    IsolationFindingCritical {
        when: "An isolation check found a way to reach another tenant's data",
        runbook: "data-exposed.md#an-isolation-finding",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: r#"max by (job, rule, region) (reeve_isolation_findings{severity="critical"}) > 0"#,
            delay_ms: 0,
            severity: Severity::Critical,
            summary: "Tenant isolation is broken in {{ $labels.region }} of {{ $labels.job }}",
            description: "Open findings of rule {{ $labels.rule }}: {{ $value }}. A tenant's data may be exposed.",
        }],
    }

    IsolationFindingWarning {
        when: "A check found an unexpected object or setting that exposes no data yet. F16, an adopted database that \
            is not sealed, raises no alert",
        runbook: "data-exposed.md#an-isolation-finding",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: r#"max by (job, rule, region) (reeve_isolation_findings{severity="warning", rule!="F16"}) > 0"#,
            delay_ms: 5 * MINUTE,
            severity: Severity::Warning,
            summary: "Tenant isolation is weakened in {{ $labels.region }} of {{ $labels.job }}",
            description: "Open findings of rule {{ $labels.rule }} for five minutes: {{ $value }}.",
        }],
    }

    IsolationAuditStale {
        when: "An agent has finished no isolation check for 5 minutes",
        runbook: "data-exposed.md#isolation-checks-have-stopped",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "time() - max by (job, agent) (reeve_agent_last_audit_timestamp_seconds) > 180",
            delay_ms: 2 * MINUTE,
            severity: Severity::Critical,
            summary: "The isolation check of agent {{ $labels.agent }} of {{ $labels.job }} is not completing",
            description: "It last completed {{ $value | humanizeDuration }} ago. Isolation problems on that server \
                would go unnoticed.",
        }],
    }

    TransactionIdsEnding {
        when: "In any database of the server, the transaction ID age or the multixact age has reached 1,500 million. \
            Prometheus sees only the former",
        runbook: "vacuum-blocked.md#prevent-wraparound",
        prometheus: &[PrometheusRule {
            program: Program::Agent,
            expr: "reeve_pg_xid_age > 1.5e9",
            delay_ms: 5 * MINUTE,
            severity: Severity::Critical,
            summary: "PostgreSQL on {{ $labels.instance }} is near transaction ID wraparound",
            description: "The transaction ID age is {{ $value | humanize }}. At about 2.1G, PostgreSQL refuses \
                writes.",
        }],
    }

    TransactionIdsAging {
        when: "In any database of the server, the transaction ID age has reached 300 million, or the multixact age \
            500 million. Prometheus sees only the former",
        runbook: "vacuum-blocked.md#prevent-wraparound",
        prometheus: &[PrometheusRule {
            program: Program::Agent,
            expr: "reeve_pg_xid_age > 300e6 <= 1.5e9",
            delay_ms: 5 * MINUTE,
            severity: Severity::Warning,
            summary: "Vacuum on {{ $labels.instance }} is not freezing old rows",
            description: "The transaction ID age is {{ $value | humanize }}. Autovacuum normally freezes rows at \
                200M.",
        }],
    }

    OperationStuck {
        when: "An operation has used up its attempts",
        runbook: "operation-stuck.md#a-stuck-operation",
        prometheus: &[],
    }

    CredentialOverdue {
        when: "An active tenant's password is over 10% older than `rotation.every_ms` (Prometheus: for an hour)",
        runbook: "certificates-and-keys.md#a-password-is-overdue",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "max by (job) (time() - (reeve_credential_oldest_timestamp_seconds > 0))
                > 1.1 * max by (job) (reeve_rotation_every_seconds > 0)",
            delay_ms: HOUR,
            severity: Severity::Warning,
            summary: "A credential in {{ $labels.job }} is overdue for rotation",
            description: "The oldest was published {{ $value | humanizeDuration }} ago.",
        }],
    }

    Test {
        when: "A person ran `reeve alert test`",
        runbook: "alerts-not-delivered.md#a-test-alert",
        prometheus: &[],
    }

    GroupWithoutPrimary {
        when: "An election has lasted 15 s. The Prometheus rule (30 s) also fires when no election can begin, or an \
            unhealthy primary cannot be replaced",
        runbook: "postgresql-down.md#no-primary",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "max by (job, group) (reeve_group_has_primary) == 0",
            delay_ms: 30 * SECOND,
            severity: Severity::Critical,
            summary: "Group {{ $labels.group }} of {{ $labels.job }} has no primary",
            description: "Its tenants cannot write. `reeve group get {{ $labels.group }}` shows what the failover \
                waits for.",
        }],
    }

    NoSafeStandby {
        when: "For a minute, too few of the standbys that acknowledge commits have been running. Groups that are \
            paused, or have no standby in the primary's region, are exempt",
        runbook: "standby-down.md#the-group-cannot-fail-over",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "max by (job, group) (reeve_group_can_fail_over) == 0",
            delay_ms: 2 * MINUTE,
            severity: Severity::Warning,
            summary: "Group {{ $labels.group }} of {{ $labels.job }} cannot fail over",
            description: "If it loses its primary now, no standby is promoted automatically. A strict group without \
                any standby also accepts no writes.",
        }],
    }

    StandbyDown {
        when: "A standby's agent or PostgreSQL has not answered for a minute (Prometheus: has not streamed for 2 \
            minutes)",
        runbook: "standby-down.md#a-standby-is-down",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "max by (job, group, agent) (reeve_standby_streaming) == 0
                unless on (job, group) reeve_group_has_primary == 0",
            delay_ms: 2 * MINUTE,
            severity: Severity::Warning,
            summary: "Standby {{ $labels.agent }} of group {{ $labels.group }} does not stream",
            description: "It serves no reads and protects no commits.",
        }],
    }

    BackupStoreMissing {
        when: "A region has had servers and no backup store for 15 s",
        runbook: "backups-failing.md#no-backup-store",
        prometheus: &[],
    }

    BackupOverdue {
        when: "A tenant has had no verified backup for 1.5 backup intervals (36 hours by default) plus 10 minutes",
        runbook: "backups-failing.md#tenant-backups",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "max by (job, group) (reeve_backups_overdue) > 0",
            delay_ms: 5 * MINUTE,
            severity: Severity::Warning,
            summary: "Backups of group {{ $labels.group }} of {{ $labels.job }} are overdue",
            description: "Tenants that have missed their scheduled backup: {{ $value }}. `reeve alert ls` names the \
                first.",
        }],
    }

    RestoreDrillFailed {
        when: "A tenant's last restore drill failed, or a group's last drill by time",
        runbook: "restore-failed.md#correct-the-cause",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: r#"max by (job, group) (reeve_restore_drills{result="failed"}) > 0"#,
            delay_ms: 0,
            severity: Severity::Warning,
            summary: "A restore drill failed in group {{ $labels.group }} of {{ $labels.job }}",
            description: "Tenants whose backup could not be restored: {{ $value }}. `reeve alert ls` names the \
                first.",
        }],
    }

    RolloutStuck {
        when: "Failures, new errors of the application or a restore of the registry paused a rollout, or no \
            migration has started or ended for an hour. A pause by an operator does not count",
        runbook: "operation-stuck.md#a-paused-rollout",
        prometheus: &[],
    }

    DiskSpaceLow {
        when: "A disk has under the minimum free, or will be full within a day",
        runbook: "disk-full.md#free-disk-space",
        prometheus: &[PrometheusRule {
            program: Program::Agent,
            expr: "reeve_agent_disk_free_bytes < reeve_agent_disk_min_free_bytes
                or reeve_agent_disk_free_bytes < reeve_agent_disk_size_bytes / 2 < reeve_agent_disk_min_free_bytes * 20
                and reeve_agent_disk_full_in_seconds < 86400",
            delay_ms: 5 * MINUTE,
            severity: Severity::Warning,
            summary: "The {{ $labels.disk }} disk on {{ $labels.instance }} is running out of space",
            description: "It is below its minimum of free space, or will be full within a day.",
        }],
    }

    DiskAlmostFull {
        when: "A disk has under a quarter of the minimum free, or will be full within 2 hours",
        runbook: "disk-full.md#free-disk-space",
        prometheus: &[PrometheusRule {
            program: Program::Agent,
            expr: "reeve_agent_disk_free_bytes < reeve_agent_disk_min_free_bytes / 4
                or reeve_agent_disk_free_bytes < reeve_agent_disk_size_bytes / 2 < reeve_agent_disk_min_free_bytes * 20
                and reeve_agent_disk_full_in_seconds < 7200",
            delay_ms: MINUTE,
            severity: Severity::Critical,
            summary: "The {{ $labels.disk }} disk on {{ $labels.instance }} is about to be full",
            description: "It has under a quarter of its minimum of free space, or will be full within two hours.",
        }],
    }

    QuotaNearLimit {
        when: "A tenant's database has reached 80% of its quota",
        runbook: "disk-full.md#a-tenant-reaches-its-quota",
        prometheus: &[],
    }

    QuotaReached {
        when: "A tenant's database has reached its quota",
        runbook: "disk-full.md#a-tenant-reaches-its-quota",
        prometheus: &[],
    }

    ConnectionsNearLimit {
        when: "A server or a tenant has used 90% of its connections for a minute (Prometheus: a server, over 85% for \
            5 minutes)",
        runbook: "cannot-connect.md#too-many-connections",
        prometheus: &[PrometheusRule {
            program: Program::Agent,
            expr: "sum without (state) (reeve_pg_connections) / reeve_pg_connections_limit > 0.85",
            delay_ms: 5 * MINUTE,
            severity: Severity::Warning,
            summary: "PostgreSQL on {{ $labels.instance }} is running out of connections",
            description: "{{ $value | humanizePercentage }} of max_connections are in use. At the limit, new \
                connections are refused.",
        }],
    }

    LongTransaction {
        when: "A tenant's transaction has been open for 30 minutes. Migrations count; backups do not. The registry \
            also raises it if three sessions of a tenant's services are idle in transactions over 2 minutes old",
        runbook: "vacuum-blocked.md#end-a-long-transaction",
        prometheus: &[PrometheusRule {
            program: Program::Agent,
            expr: "reeve_tenant_oldest_transaction_seconds >= 1800",
            delay_ms: MINUTE,
            severity: Severity::Warning,
            summary: "Tenant {{ $labels.tenant }} has a long transaction on {{ $labels.instance }}",
            description: "It has been open for {{ $value | humanizeDuration }}. It holds locks, and keeps vacuum \
                from removing rows. `reeve tenant activity {{ $labels.tenant }}` shows its session.",
        }],
    }

    SchemaDrift {
        when: "A tenant's schema differs from what its migrations build, or a file is half-applied",
        runbook: "operation-stuck.md#schema-drift",
        prometheus: &[],
    }

    StreamLagging {
        when: "A stream, even a paused one, is 5 minutes or 512 MiB behind. The WAL of all tenants on the server \
            counts",
        runbook: "events-not-delivered.md#a-stream-is-behind",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "max by (job, group, stream) (reeve_cdc_lag_seconds) >= 300
                or max by (job, group, stream) (reeve_cdc_lag_bytes) >= 512 * 1024 * 1024",
            delay_ms: MINUTE,
            severity: Severity::Warning,
            summary: "Change stream {{ $labels.stream }} of group {{ $labels.group }} is far behind",
            description: "Its sink's rows are out of date, and the primary keeps WAL for it.",
        }],
    }

    StreamDown {
        when: "For a minute, a stream that is not paused has been failing, waiting or leaving out a table, or its \
            agent has not reported on it",
        runbook: "events-not-delivered.md#a-stream-is-down",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "max by (job, group, stream) (reeve_cdc_stream_down) == 1",
            delay_ms: 2 * MINUTE,
            severity: Severity::Warning,
            summary: "Change stream {{ $labels.stream }} of group {{ $labels.group }} has failed or stopped",
            description: "Its sink gets no changes, or none of some tables.",
        }],
    }

    WalArchiveStalled {
        when: "A primary cannot store its WAL or a base backup, or has not reported on that for 25 minutes",
        runbook: "wal-archive.md#archiving-has-stalled",
        prometheus: &[PrometheusRule {
            // Only for groups that have tenants, with or without a backup: a lost group stays fenced and exports 0 for
            // good. The delay allows for a first base backup.
            program: Program::Registry,
            expr: "max by (job, group) (reeve_wal_archive_up_to_date) == 0
                and on (job, group) (reeve_backup_oldest_timestamp_seconds or reeve_backups_missing > 0)",
            delay_ms: 30 * MINUTE,
            severity: Severity::Warning,
            summary: "The WAL archive of group {{ $labels.group }} of {{ $labels.job }} is not up to date",
            description: "Its tenants cannot be restored to the present. `reeve backup ls TENANT` shows why.",
        }],
    }

    WalSegmentMissing {
        when: "The archive lacks a segment that the primary no longer has. The agent checks every 5 minutes. A \
            segment that a verification found damaged counts as missing",
        runbook: "wal-archive.md#a-segment-is-missing",
        prometheus: &[],
    }

    AuditCheckpointOverdue {
        when: "Records have had no signed checkpoint for two intervals, or a requested checkpoint has failed. The \
            condition must last a minute",
        runbook: "audit-delayed.md#checkpoints-are-not-signed",
        prometheus: &[],
    }

    CollationVersionsDiffer {
        when: "A group's members report different ICU or libc collation versions",
        runbook: "data-damaged.md#collation-versions-differ",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "max by (job, group) (reeve_group_collations_differ) == 1",
            delay_ms: 2 * MINUTE,
            severity: Severity::Warning,
            summary: "The members of group {{ $labels.group }} of {{ $labels.job }} may sort text differently",
            description: "A standby may give wrong results. `reeve alert ls` shows each member's version.",
        }],
    }

    EncryptionMissing {
        when: "Encryption at rest is required, but a member's encryption is neither detected nor attested",
        runbook: "data-exposed.md#encryption-is-missing",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "max by (job, group) (reeve_group_encryption_missing) == 1",
            delay_ms: 2 * MINUTE,
            severity: Severity::Warning,
            summary: "Group {{ $labels.group }} of {{ $labels.job }} lacks the encryption at rest that is required \
                of it",
            description: "A member is neither encrypted nor attested. `reeve encryption status` shows which.",
        }],
    }

    RestoreFailed {
        when: "A tenant's last restore, undelete or recovery failed, including a restore with `--as`. Cancelled \
            restores and failed imports do not count",
        runbook: "restore-failed.md#correct-the-cause",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "max by (job, group) (reeve_restores_failed) > 0",
            delay_ms: 0,
            severity: Severity::Warning,
            summary: "A restore failed in group {{ $labels.group }} of {{ $labels.job }}",
            description: "Tenants whose last restore failed: {{ $value }}. `reeve alert ls` names the first.",
        }],
    }

    AuditLoggingChanged {
        when: "In the last hour, a logging setting was changed, the catalogs changed without a logged statement, or \
            audited tables could go unrecorded",
        runbook: "audit-damaged.md#logging-was-changed",
        prometheus: &[],
    }

    AuditLogGap {
        when: "In the last hour, a member's records were lost or its chain broke. The subject `audit-checkpoints` \
            means a missing or altered checkpoint",
        runbook: "audit-damaged.md#a-gap-in-a-members-records",
        prometheus: &[],
    }

    AuditLogSilent {
        when: "A running agent has sent no audit report for 90 s. It should send one every 5 s",
        runbook: "audit-delayed.md#an-agent-sends-no-audit-reports",
        prometheus: &[],
    }

    AuditRecordsNotStored {
        when: "None of a member's records has reached the store for 30 s. Without any store, `BackupStoreMissing` \
            fires instead",
        runbook: "audit-delayed.md#the-audit-store-fails",
        prometheus: &[],
    }

    AuditForwardingStalled {
        when: "Forwarding to the SIEM has failed for a minute",
        runbook: "audit-delayed.md#forwarding-fails",
        prometheus: &[],
    }

    BackupCopyBehind {
        when: "A store's copy is over 30 minutes behind, or cannot be written",
        runbook: "backups-failing.md#the-second-copy",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "max by (job, store) (reeve_backup_copy_lag_seconds) > 1800",
            delay_ms: 0,
            severity: Severity::Warning,
            summary: "Store {{ $labels.store }} of {{ $labels.job }} is more than 30 minutes behind its original",
            description: "`reeve backup store ls` shows what is missing, and why.",
        }],
    }

    RestartPending {
        when: "PostgreSQL's program files were replaced, and it has not restarted for 30 s (Prometheus: 5 minutes)",
        runbook: "postgresql-down.md#a-restart-is-pending",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "max by (job, group) (reeve_group_restart_pending) > 0",
            delay_ms: 5 * MINUTE,
            severity: Severity::Warning,
            summary: "PostgreSQL of group {{ $labels.group }} was updated and needs a restart",
            description: "Until then, PL/pgSQL and replication may fail to load.",
        }],
    }

    KeyChangeStalled {
        when: "For an hour, a key change has been incomplete or overdue, or a key file has been left on a node",
        runbook: "certificates-and-keys.md#a-key-change-has-stalled",
        prometheus: &[],
    }

    WebhookFailing {
        when: "A webhook has been failing for 5 minutes, or has missed events",
        runbook: "events-not-delivered.md#a-webhook-fails",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "max by (job, webhook) (reeve_webhook_failing_seconds) >= 300 or max by (job, webhook) (reeve_webhook_missed_events) > 0",
            delay_ms: MINUTE,
            severity: Severity::Warning,
            summary: "Lifecycle events of {{ $labels.job }} do not reach webhook {{ $labels.webhook }}",
            description: "It has been failing for 5 minutes, or has missed events. `reeve webhook ls` shows why.",
        }],
    }

    DataDamaged {
        when: "A page failed its checksum, or an integrity check found damage",
        runbook: "data-damaged.md#repair-the-damage",
        prometheus: &[],
    }

    IntegrityCheckOverdue {
        when: "No check of a database has finished for twice `integrity.every`, and for at least an hour",
        runbook: "data-damaged.md#checks-are-overdue",
        prometheus: &[],
    }

    KeyProviderFailing {
        when: "A running node has been unable to open the key ring for 30 s",
        runbook: "certificates-and-keys.md#the-key-provider-fails",
        prometheus: &[],
    }

    AuditStoreDamaged {
        when: "The last verification of the stores found problems that no admin has accepted",
        runbook: "audit-damaged.md#the-audit-store-is-damaged",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "max by (job) (reeve_audit_store_problems) > 0",
            delay_ms: 0,
            severity: Severity::Critical,
            summary: "Signed audit records of {{ $labels.job }} are missing or were changed",
            description: "Problems that the last verification found: {{ $value }}. `reeve audit status` names the \
                first.",
        }],
    }

    AuditStoreNotVerified {
        when: "The last verification could not read a store, or none has finished for two intervals (at least 2 \
            hours). The condition must last a minute",
        runbook: "audit-delayed.md#the-stores-are-not-verified",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "max by (job) (reeve_audit_store_unverified) > 0",
            delay_ms: 5 * MINUTE,
            severity: Severity::Warning,
            summary: "The audit stores of {{ $labels.job }} cannot be verified",
            description: "A loss of records would go unnoticed. `reeve audit status` shows why.",
        }],
    }

    ExternalServerUnusable {
        when: "The acting agent has been unable to use its server for a minute, and no spare has taken over",
        runbook: "postgresql-down.md#an-external-server-is-unusable",
        prometheus: &[],
    }

    SpareAgentDown {
        when: "An external group's spare agent has been unable to take over for a minute, unless only its priority \
            prevents that",
        runbook: "standby-down.md#a-spare-agent-is-down",
        prometheus: &[],
    }

    MoveStalled {
        when: "An online move has come no closer to its switch for 15 minutes. Waiting for `reeve tenant switch` or \
            a maintenance window does not count",
        runbook: "operation-stuck.md#a-stalled-move",
        prometheus: &[],
    }

    EmergencyAccess {
        when: "A person started `reeve-agent psql` in the last hour",
        runbook: "data-exposed.md#a-superuser-session",
        prometheus: &[],
    }

    ServerReverted {
        when: "A primary's WAL ends before a position that the registry or the WAL archive has seen",
        runbook: "went-back-in-time.md#choose-how-to-continue",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "max by (job, group) (reeve_group_reverted) > 0",
            delay_ms: 0,
            severity: Severity::Critical,
            summary: "The primary of group {{ $labels.group }} of {{ $labels.job }} went back in time",
            description: "It is closed to its tenants. `reeve group get {{ $labels.group }}` shows what was found, \
                and your choices.",
        }],
    }

    UnknownDatabase {
        when: "The registry was restored from a backup, and a group's server or WAL archive has a tenant database \
            that the registry does not know",
        runbook: "restore-failed.md#an-unknown-database",
        prometheus: &[],
    }

    BaseBackupDamaged {
        when: "A restore, a drill or a verification could not read a base backup, and no full base backup has \
            finished since",
        runbook: "wal-archive.md#a-base-backup-is-damaged",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "max by (job, group) (reeve_base_backup_damaged) > 0",
            delay_ms: 0,
            severity: Severity::Warning,
            summary: "A base backup of group {{ $labels.group }} of {{ $labels.job }} is damaged",
            description: "No new full base backup has finished yet. `reeve backup base ls` shows the details.",
        }],
    }

    SequenceNearLimit {
        when: "A tenant's sequence has used 75% of its values",
        runbook: "sequence-ending.md#widen-the-column",
        prometheus: &[],
    }

    SequenceEnding {
        when: "A tenant's sequence has used 95% of its values",
        runbook: "sequence-ending.md#if-inserts-already-fail",
        prometheus: &[],
    }

    ApplicationErrors {
        when: "A tenant's errors of one cause were frequent in the last 2 minutes",
        runbook: "statements-failing.md#remove-the-cause",
        prometheus: &[],
    }

    LongLockWait {
        when: "A tenant's session has waited a minute for a lock. Or sessions have kept waiting and timing out for a \
            minute, behind a transaction that is over a minute old",
        runbook: "lock-waits.md#end-the-blocker",
        prometheus: &[],
    }

    VacuumBlocked {
        when: "An old snapshot, a replication slot or a prepared transaction keeps vacuum from removing rows",
        runbook: "vacuum-blocked.md#release-what-holds-vacuum-back",
        prometheus: &[],
    }

    ReplicationSlotInactive {
        when: "For 5 minutes, a replication slot that Reeve did not create has had no consumer and has retained over \
            1 GiB of WAL",
        runbook: "disk-full.md#the-wal-fills-the-disk",
        prometheus: &[],
    }

    SequenceBehind {
        when: "Inserts keep violating a unique key that a sequence fills",
        runbook: "sequence-ending.md#advance-the-sequence",
        prometheus: &[],
    }

    RegistryLoopFailing {
        when: "A background loop has panicked or ended in the last hour",
        runbook: "registry-node.md#a-background-loop-crashes",
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: "reeve_loop_failing == 1",
            delay_ms: 0,
            severity: Severity::Critical,
            summary: "The loop {{ $labels.loop }} of {{ $labels.instance }} has crashed",
            description: "The node starts it again, but its work may not be done.",
        }],
    }
}

impl Kind {
    /// The lowest cluster version at which an alert of this kind may be raised.
    pub(crate) fn since(self) -> u32 {
        match self {
            Kind::AgentSilent
            | Kind::CredentialOverdue
            | Kind::IsolationAuditStale
            | Kind::IsolationFindingCritical
            | Kind::IsolationFindingWarning
            | Kind::OperationStuck
            | Kind::PostgresDown
            | Kind::TenantsNotReady
            | Kind::Test
            | Kind::TransactionIdsAging
            | Kind::TransactionIdsEnding => OLDEST,
            Kind::BackupOverdue
            | Kind::BackupStoreMissing
            | Kind::GroupWithoutPrimary
            | Kind::NoSafeStandby
            | Kind::RestoreDrillFailed
            | Kind::RolloutStuck
            | Kind::SchemaDrift
            | Kind::StandbyDown
            | Kind::WalArchiveStalled
            | Kind::WalSegmentMissing => RELEASE_0_1,
            Kind::AuditCheckpointOverdue
            | Kind::AuditForwardingStalled
            | Kind::AuditLogGap
            | Kind::AuditLogSilent
            | Kind::AuditLoggingChanged
            | Kind::AuditRecordsNotStored
            | Kind::BackupCopyBehind
            | Kind::CollationVersionsDiffer
            | Kind::ConnectionsNearLimit
            | Kind::DiskAlmostFull
            | Kind::DiskSpaceLow
            | Kind::EncryptionMissing
            | Kind::KeyChangeStalled
            | Kind::LongTransaction
            | Kind::QuotaNearLimit
            | Kind::QuotaReached
            | Kind::RestartPending
            | Kind::RestoreFailed
            | Kind::StreamDown
            | Kind::StreamLagging
            | Kind::WebhookFailing => RELEASE_0_2,
            Kind::AuditStoreDamaged
            | Kind::AuditStoreNotVerified
            | Kind::DataDamaged
            | Kind::IntegrityCheckOverdue
            | Kind::ExternalServerUnusable
            | Kind::SpareAgentDown
            | Kind::MoveStalled
            | Kind::EmergencyAccess
            | Kind::KeyProviderFailing => RELEASE_0_3,
            Kind::SequenceNearLimit | Kind::SequenceEnding | Kind::SequenceBehind => RELEASE_0_4,
            Kind::ApplicationErrors => RELEASE_0_4,
            Kind::LongLockWait | Kind::VacuumBlocked | Kind::ReplicationSlotInactive => RELEASE_0_4,
            Kind::ServerReverted | Kind::UnknownDatabase | Kind::BaseBackupDamaged => RELEASE_0_4,
            Kind::RegistryLoopFailing => RELEASE_0_5,
        }
    }

    /// The severity of alerts of this kind.
    pub fn severity(self) -> Severity {
        match self {
            Kind::AgentSilent
            | Kind::GroupWithoutPrimary
            | Kind::ServerReverted
            | Kind::PostgresDown
            | Kind::TenantsNotReady
            | Kind::DataDamaged
            | Kind::KeyProviderFailing
            | Kind::RegistryLoopFailing
            | Kind::IsolationFindingCritical
            | Kind::IsolationAuditStale
            | Kind::AuditLoggingChanged
            | Kind::AuditLogGap
            | Kind::AuditStoreDamaged
            | Kind::BackupOverdue
            | Kind::RestoreDrillFailed
            | Kind::DiskAlmostFull
            | Kind::QuotaReached
            | Kind::SequenceEnding
            | Kind::RestoreFailed
            | Kind::WalArchiveStalled
            | Kind::BaseBackupDamaged
            | Kind::ExternalServerUnusable
            | Kind::TransactionIdsEnding => Severity::Critical,
            Kind::IsolationFindingWarning
            | Kind::TransactionIdsAging
            | Kind::ApplicationErrors
            | Kind::NoSafeStandby
            | Kind::StandbyDown
            | Kind::RestartPending
            | Kind::AuditLogSilent
            | Kind::AuditRecordsNotStored
            | Kind::AuditForwardingStalled
            | Kind::OperationStuck
            | Kind::DiskSpaceLow
            | Kind::SequenceNearLimit
            | Kind::SequenceBehind
            | Kind::QuotaNearLimit
            | Kind::ConnectionsNearLimit
            | Kind::LongTransaction
            | Kind::LongLockWait
            | Kind::VacuumBlocked
            | Kind::ReplicationSlotInactive
            | Kind::StreamDown
            | Kind::StreamLagging
            | Kind::RolloutStuck
            | Kind::WebhookFailing
            | Kind::SchemaDrift
            | Kind::CollationVersionsDiffer
            | Kind::EncryptionMissing
            | Kind::IntegrityCheckOverdue
            | Kind::CredentialOverdue
            | Kind::AuditCheckpointOverdue
            | Kind::AuditStoreNotVerified
            | Kind::BackupStoreMissing
            | Kind::BackupCopyBehind
            | Kind::WalSegmentMissing
            | Kind::KeyChangeStalled
            | Kind::SpareAgentDown
            | Kind::MoveStalled
            | Kind::UnknownDatabase
            | Kind::EmergencyAccess
            | Kind::Test => Severity::Warning,
        }
    }

    /// A one-line description of the kind.
    pub fn summary(self) -> &'static str {
        match self {
            Kind::AgentSilent => {
                "an agent has stopped sending heartbeats: its PostgreSQL server is unmanaged"
            }
            Kind::PostgresDown => {
                "PostgreSQL does not respond to its agent: its tenants' databases are unavailable"
            }
            Kind::TenantsNotReady => "services cannot connect to the databases of active tenants",
            Kind::IsolationFindingCritical => "tenant isolation is broken: a tenant's data may be exposed",
            Kind::IsolationFindingWarning => "one layer of tenant isolation is weaker than it should be",
            Kind::IsolationAuditStale => "the isolation check has not completed recently",
            Kind::TransactionIdsEnding => {
                "PostgreSQL will soon refuse writes to prevent transaction ID wraparound"
            }
            Kind::TransactionIdsAging => "vacuum is not freezing old rows fast enough",
            Kind::AuditLoggingChanged => "PostgreSQL's audit logging was changed or bypassed",
            Kind::AuditLogGap => "some of PostgreSQL's audit records were lost",
            Kind::EmergencyAccess => "a person has opened psql as superuser on a member",
            Kind::AuditLogSilent => "a member has stopped reporting PostgreSQL's audit records",
            Kind::AuditRecordsNotStored => "PostgreSQL's audit records cannot be stored",
            Kind::AuditForwardingStalled => "audit records cannot be forwarded to the SIEM",
            Kind::OperationStuck => "operations are stuck and need an operator",
            Kind::CredentialOverdue => "credentials are overdue for rotation",
            Kind::DiskSpaceLow => "a disk is running out of space",
            Kind::DiskAlmostFull => "a disk is about to be full: writes to it will fail",
            Kind::SequenceNearLimit => "tenants' sequences have used three quarters of their values",
            Kind::SequenceEnding => "tenants' sequences are at or near their end: inserts fail, or soon will",
            Kind::SequenceBehind => "tenants' sequences return ids that rows already have: inserts fail",
            Kind::QuotaNearLimit => "tenants' databases are close to their size quotas",
            Kind::QuotaReached => "tenants' databases have reached their size quotas",
            Kind::ConnectionsNearLimit => "a server or a tenant is running out of connections",
            Kind::LongTransaction => "a long transaction holds locks and keeps vacuum from removing rows",
            Kind::LongLockWait => "tenants' sessions have waited a minute for a lock",
            Kind::VacuumBlocked => "a snapshot, a slot or a prepared transaction holds vacuum back",
            Kind::ReplicationSlotInactive => "a replication slot without a consumer retains much WAL",
            Kind::WebhookFailing => "lifecycle events do not reach a webhook",
            Kind::StreamDown => "change streams have failed or stopped: their sinks get no changes",
            Kind::StreamLagging => "change streams are far behind their databases",
            Kind::RolloutStuck => "a rollout was paused by failures, or makes no progress",
            Kind::SchemaDrift => "tenants' schemas differ from what their migrations build",
            Kind::EncryptionMissing => "a group does not have the encryption at rest that is required of it",
            Kind::CollationVersionsDiffer => {
                "a group's members may sort text differently: a standby may give wrong results"
            }
            Kind::KeyChangeStalled => "a change of keys is overdue or incomplete",
            Kind::RegistryLoopFailing => {
                "a background loop of the registry has crashed: its work may not be done"
            }
            Kind::KeyProviderFailing => {
                "the key provider cannot open the key ring: a node that stops will be unable to start again"
            }
            Kind::AuditCheckpointOverdue => "the audit logs have not been signed on schedule",
            Kind::DataDamaged => "databases on a member are damaged: queries may fail or give wrong results",
            Kind::IntegrityCheckOverdue => "databases on a member have not been checked on schedule",
            Kind::AuditStoreDamaged => {
                "signed audit records are missing from the audit stores, or were changed"
            }
            Kind::AuditStoreNotVerified => "the audit stores cannot be verified: a loss would go unnoticed",
            Kind::ExternalServerUnusable => {
                "the agent cannot use its external server: operations, backups and checks have stopped"
            }
            Kind::SpareAgentDown => "a spare agent is not ready to take over its external group",
            Kind::MoveStalled => "online moves do not catch up, or cannot switch",
            Kind::UnknownDatabase => "a tenant's database is unknown to the registry",
            Kind::ApplicationErrors => "tenants' statements keep failing",
            Kind::Test => "this is a test of alert delivery",
            Kind::GroupWithoutPrimary => "a group has no primary: its tenants cannot write",
            Kind::ServerReverted => "a primary went back in time: it is closed to its tenants",
            Kind::NoSafeStandby => "a group cannot fail over automatically if it loses its primary",
            Kind::StandbyDown => "a standby's agent or PostgreSQL does not answer",
            Kind::RestartPending => "PostgreSQL was updated, and needs a restart",
            Kind::BackupStoreMissing => "a region has no backup store",
            Kind::BackupCopyBehind => "the copy of a backup store is not up to date",
            Kind::BackupOverdue => "tenants have missed their scheduled backups",
            Kind::RestoreDrillFailed => "a backup could not be restored in a drill",
            Kind::RestoreFailed => "a tenant could not be restored",
            Kind::WalArchiveStalled => "a group cannot archive its WAL or take a base backup",
            Kind::WalSegmentMissing => {
                "a WAL archive has a gap: times between the gap and the next base backup cannot be restored"
            }
            Kind::BaseBackupDamaged => "a base backup is damaged, and has not been replaced yet",
        }
    }
}
