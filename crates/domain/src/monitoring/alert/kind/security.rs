//! Declares the alerts about tenant isolation, certificates and keys.

use crate::cluster::version::{OLDEST, RELEASE_0_2, RELEASE_0_3, RELEASE_0_5};
use crate::monitoring::alert::declaration::{
    HOUR, MINUTE, Per, Program, PrometheusRule, RegistryRule, SECOND, Tenants,
};
use crate::monitoring::alert::message::{Parts, finding};
use crate::tenant::isolation::Severity;

declare! {
    IsolationFindingCritical {
        when: "An isolation check found a way to reach another tenant's data",
        runbook: "data-exposed.md#an-isolation-finding",
        registry: RegistryRule {
            since: OLDEST,
            per: Per::Member,
            delay_ms: 0,
            severity: Severity::Critical,
            tenants: Tenants::Affected,
            related: None,
            summary: "tenant isolation is broken: a tenant's data may be exposed",
            action: "Treat it as a breach until it is explained, and see what changed with `reeve isolation report \
                --group GROUP`.",
            message: |Parts { place, of_tenant, rest, .. }| {
                Some((format!("the isolation{of_tenant} is broken on {place}{}", finding(rest)), ""))
            },
        },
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
            is not sealed, and F17, a taken-over server's own configuration, raise no alert",
        runbook: "data-exposed.md#an-isolation-finding",
        registry: RegistryRule {
            since: OLDEST,
            per: Per::Member,
            delay_ms: 0,
            severity: Severity::Warning,
            tenants: Tenants::Affected,
            related: None,
            summary: "one layer of tenant isolation is weaker than it should be",
            action: "See what changed with `reeve isolation report --group GROUP`, and undo it.",
            message: |Parts { place, of_tenant, rest, .. }| {
                Some((format!("the isolation{of_tenant} is weakened on {place}{}", finding(rest)), ""))
            },
        },
        prometheus: &[PrometheusRule {
            program: Program::Registry,
            expr: r#"max by (job, rule, region) (reeve_isolation_findings{severity="warning", rule!~"F16|F17"}) > 0"#,
            delay_ms: 5 * MINUTE,
            severity: Severity::Warning,
            summary: "Tenant isolation is weakened in {{ $labels.region }} of {{ $labels.job }}",
            description: "Open findings of rule {{ $labels.rule }} for five minutes: {{ $value }}.",
        }],
    }

    IsolationAuditStale {
        when: "An agent has finished no isolation check for 5 minutes",
        runbook: "data-exposed.md#isolation-checks-have-stopped",
        registry: RegistryRule {
            since: OLDEST,
            per: Per::Member,
            // A newly started agent has this long to finish its first round of isolation checks.
            delay_ms: 2 * MINUTE,
            severity: Severity::Critical,
            tenants: Tenants::Affected,
            related: None,
            summary: "the isolation check has not completed recently",
            action: "Check that the agent and PostgreSQL run on MEMBER, and look for the check's error in the \
                agent's log.",
            message: |Parts { place, .. }| {
                Some((format!("the isolation check on {place} has not completed recently"), ""))
            },
        },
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

    CredentialOverdue {
        when: "An active tenant's password is over 10% older than `rotation.every_ms` (Prometheus: for an hour)",
        runbook: "certificates-and-keys.md#a-password-is-overdue",
        registry: RegistryRule {
            since: OLDEST,
            per: Per::Group,
            delay_ms: 0,
            severity: Severity::Warning,
            tenants: Tenants::Affected,
            related: None,
            summary: "credentials are overdue for rotation",
            action: "See with `reeve secret age TENANT --clients` whether a saved URL keeps the password from being \
                rotated.",
            message: |Parts { tenant, .. }| {
                Some((format!("the password of {} is overdue for rotation", tenant?), ""))
            },
        },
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

    EncryptionMissing {
        when: "Encryption at rest is required, but a member's encryption is neither detected nor attested",
        runbook: "data-exposed.md#encryption-is-missing",
        registry: RegistryRule {
            since: RELEASE_0_2,
            per: Per::Group,
            delay_ms: 0,
            severity: Severity::Warning,
            tenants: Tenants::Affected,
            related: None,
            summary: "a group does not have the encryption at rest that is required of it",
            action: "See which folder is on a plain disk with `reeve encryption status -o wide`.",
            message: |Parts { place, rest, .. }| {
                Some((format!("{place} lacks the required encryption at rest"), rest))
            },
        },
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

    KeyChangeStalled {
        when: "For an hour, a key change has been incomplete or overdue, or a key file has been left on a node",
        runbook: "certificates-and-keys.md#a-key-change-has-stalled",
        registry: RegistryRule {
            since: RELEASE_0_2,
            per: Per::Registry,
            delay_ms: HOUR,
            severity: Severity::Warning,
            tenants: Tenants::Affected,
            related: None,
            summary: "a change of keys is overdue or incomplete",
            action: "See what the change waits for with `reeve key ls`.",
            message: |Parts { summary, rest, .. }| Some((summary.to_owned(), rest)),
        },
        prometheus: &[],
    }

    KeyProviderFailing {
        when: "A running node has been unable to open the key ring for 30 s",
        runbook: "certificates-and-keys.md#the-key-provider-fails",
        registry: RegistryRule {
            since: RELEASE_0_3,
            per: Per::Registry,
            // Long enough for Vault to elect a new leader, and for a node to check the provider again. A node checks a
            // failing provider every ten seconds.
            delay_ms: 30 * SECOND,
            severity: Severity::Critical,
            tenants: Tenants::Affected,
            related: None,
            summary: "the key provider cannot open the key ring: a node that stops will be unable to start again",
            action: "Restart no registry node until you have corrected the error that `reeve cluster check` shows.",
            message: |Parts { rest, .. }| {
                Some(("a registry node would not start again, because its key provider fails".to_owned(), rest))
            },
        },
        prometheus: &[],
    }

    EmergencyAccess {
        when: "A person started `reeve-agent psql` in the last hour",
        runbook: "data-exposed.md#a-superuser-session",
        registry: RegistryRule {
            since: RELEASE_0_3,
            per: Per::Member,
            delay_ms: 0,
            severity: Severity::Warning,
            tenants: Tenants::Affected,
            related: None,
            summary: "a person has opened psql as superuser on a member",
            action: "Ask the person why, and compare the answer with `reeve audit search --action emergency --since \
                1d -o wide`.",
            message: |Parts { place, rest, .. }| {
                Some((format!("a person has opened psql as superuser on {place}"), rest))
            },
        },
        prometheus: &[],
    }

    CertExpires {
        when: "A node's certificate has under 2 days left, or a CA's under 60. Prometheus warns at 3 days for a node, \
            and also covers `CertAlmostExpired`",
        runbook: "certificates-and-keys.md#a-certificate-expires",
        registry: RegistryRule {
            since: RELEASE_0_5,
            per: Per::NodeOrRegistry,
            // A node that was switched off renews its certificate when it starts.
            delay_ms: 10 * MINUTE,
            severity: Severity::Warning,
            tenants: Tenants::Affected,
            related: None,
            summary: "a certificate expires soon",
            action: "See which certificate expires with `reeve cluster check`, and renew it as the runbook says.",
            message: |Parts { place, rest, .. }| Some((format!("a certificate of {place} expires soon"), rest)),
        },
        prometheus: &[
            PrometheusRule {
                // A node's certificate lasts 7 days and is renewed halfway. A CA's is not renewed automatically.
                program: Program::Registry,
                expr: r#"reeve_certificate_not_after_timestamp_seconds{role="node"} - time() < 3 * 86400
                    or reeve_certificate_not_after_timestamp_seconds{role=~"issuer|root"} - time() < 60 * 86400"#,
                delay_ms: HOUR,
                severity: Severity::Warning,
                summary: "A certificate of {{ $labels.instance }} expires soon",
                description: "The {{ $labels.role }} certificate expires in {{ $value | humanizeDuration }}.",
            },
            PrometheusRule {
                program: Program::Registry,
                expr: r#"reeve_certificate_not_after_timestamp_seconds{role="node"} - time() < 86400
                    or reeve_certificate_not_after_timestamp_seconds{role=~"issuer|root"} - time() < 14 * 86400"#,
                delay_ms: HOUR,
                severity: Severity::Critical,
                summary: "A certificate of {{ $labels.instance }} is about to expire",
                description: "The {{ $labels.role }} certificate expires in {{ $value | humanizeDuration }}. After \
                    that, it is rejected.",
            },
        ],
    }

    CertAlmostExpired {
        when: "A node's certificate has under a day left, or a CA's under 14",
        runbook: "certificates-and-keys.md#a-certificate-expires",
        registry: RegistryRule {
            since: RELEASE_0_5,
            per: Per::NodeOrRegistry,
            delay_ms: 10 * MINUTE,
            severity: Severity::Critical,
            tenants: Tenants::Affected,
            related: None,
            summary: "a certificate is about to expire: connections will be refused",
            action: "See which certificate expires with `reeve cluster check`, and renew it today as the runbook \
                says.",
            message: |Parts { place, rest, .. }| Some((format!("a certificate of {place} is about to expire"), rest)),
        },
        prometheus: &[],
    }
}
