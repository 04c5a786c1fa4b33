//! Decides what a takeover changes, what it keeps, and what the operator must accept.

use std::collections::BTreeMap;

use super::rules::{self, Rule};
use super::settings::Settings;
use super::{FORMAT, INHERITED_DIR, Inherited, Obstacle, Origin, Request, Survey, listen, obstacles};
use crate::consequence::{Consequence, Kind, some_names};
use crate::values::Cidr;

/// The sessions that are added for the agent, so that the present clients keep theirs.
const AGENT_CONNECTIONS: u32 = 20;
/// The agent's limit for `postgres.max_connections`.
const CONNECTIONS_MAX: u32 = 10_000;

/// What a takeover would do. It may begin only if there are no obstacles, and the consequences are accepted.
#[derive(Clone, Debug)]
pub struct Plan {
    /// One line for each thing that changes, and then what is kept.
    pub changes: Vec<String>,
    pub obstacles: Vec<Obstacle>,
    pub consequences: Vec<Consequence>,
    pub inherited: Inherited,
    /// The caller fills in `former_files`.
    pub origin: Origin,
    /// This field and the following ones go to `[postgres]` in the agent's configuration.
    pub listen: String,
    pub port: u16,
    pub max_connections: u32,
    pub default_cidrs: Vec<Cidr>,
}

/// Plans the takeover of the surveyed server.
pub fn plan(survey: &Survey, request: &Request) -> Plan {
    let (settings, old_rules) = (Settings::of(survey), rules::parse(&survey.hba));
    let connections: u32 = settings.value("max_connections").parse().unwrap_or(0);
    let mut default_cidrs = request.allow.clone();
    default_cidrs
        .extend(rules::networks(&survey.hba).into_iter().filter(|cidr| !request.allow.contains(cidr)));
    let mut plan = Plan {
        changes: Vec::new(),
        obstacles: Vec::new(),
        consequences: Vec::new(),
        inherited: settings.inherited(),
        origin: Origin {
            format: FORMAT,
            system_identifier: survey.system_identifier.clone(),
            socket_dirs: settings.socket_dirs(&survey.data_dir),
            certificate: survey.certificate.clone().and_then(Result::ok),
            former_files: BTreeMap::new(),
        },
        listen: listen::merge(&request.listen, settings.value("listen_addresses")),
        port: settings.value("port").parse().unwrap_or(0),
        max_connections: connections.saturating_add(AGENT_CONNECTIONS).min(CONNECTIONS_MAX),
        default_cidrs,
    };
    plan.obstacles = obstacles::find(survey, request, &settings, &old_rules, &plan);
    plan.changes = [changes(survey, request, &settings, &plan), kept(survey, &old_rules, &plan)].concat();

    if let Some(Err(why)) = &survey.certificate {
        plan.consequences.push(Kind::ServerCertificate.because(format!(
            "the server gets Reeve's certificate, because its own cannot be kept: {why}; clients that verify the \
             present certificate need Reeve's CA"
        )));
    }
    plan.consequences.extend(wider_access(survey, &settings, &old_rules, &plan.listen));
    plan.consequences.extend(other_settings(&settings, connections));
    plan
}

fn changes(survey: &Survey, request: &Request, settings: &Settings<'_>, plan: &Plan) -> Vec<String> {
    let (group, data_dir) = (&request.group, &survey.data_dir);
    let mut changes = vec![
        match request.converts {
            Some(_) => format!("the external group {group} becomes a group that Reeve runs, with the same tenants"),
            None => format!("the server in {} becomes the primary of group {group}", data_dir.display()),
        },
        "PostgreSQL restarts once, which ends its sessions".to_owned(),
        "reeve-agent starts and stops PostgreSQL, in place of its present service".to_owned(),
        "the superuser ctl_agent is created, with Reeve's other ctl_ roles and an empty database for its checks".to_owned(),
        format!(
            "the agent generates the configuration in {}, and the present files are no longer read; the present settings \
             and rules are copied to {}",
            data_dir.display(),
            data_dir.join(INHERITED_DIR).display()
        ),
        format!("PostgreSQL logs to {} as JSON, and the agent deletes old files there", data_dir.join("log").display()),
        "archive_command sends the WAL to Reeve's store, once the group archives".to_owned(),
    ];
    let old_listen = settings.value("listen_addresses");
    if listen::entries(old_listen) != listen::entries(&plan.listen) {
        changes.push(format!("listen_addresses changes from '{old_listen}' to '{}'", plan.listen));
    }
    let (old, new) = (settings.value("max_connections"), plan.max_connections.to_string());
    if old != new {
        changes.push(format!("max_connections changes from '{old}' to '{new}'"));
    }
    changes.extend(settings.changes());
    let loaded = settings.list("shared_preload_libraries");
    let is_loaded = |library: &str| loaded.iter().any(|path| path.rsplit('/').next() == Some(library));
    for library in ["pg_stat_statements", "pgaudit"].into_iter().filter(|library| !is_loaded(library)) {
        changes.push(format!("shared_preload_libraries gains {library}, if it is installed"));
    }
    changes.push(match &plan.origin.certificate {
        Some(kept) => {
            format!("the certificate {} is kept, until the group gets a standby", kept.cert_file.display())
        }
        None => "the server gets a certificate from Reeve's CA".to_owned(),
    });
    changes.push(match plan.default_cidrs.as_slice() {
        [] => "tenants' logins may connect only from this host".to_owned(),
        cidrs => format!("tenants' logins may connect from this host and from {}", some_names(cidrs)),
    });
    changes
}

fn kept(survey: &Survey, old_rules: &[Rule], plan: &Plan) -> Vec<String> {
    let counts = [
        (survey.databases.len(), "database"),
        (old_rules.len(), "HBA rule"),
        (plan.inherited.settings.len(), "setting"),
        (survey.tablespaces.len(), "tablespace"),
        (survey.slots.len(), "replication slot"),
        (survey.subscriptions.len(), "subscription"),
    ];
    let counted = counts.into_iter().filter(|(count, _)| *count > 0);
    let counted: Vec<String> =
        counted.map(|(count, noun)| format!("{count} {noun}{}", if count == 1 { "" } else { "s" })).collect();
    let mut kept = vec![
        format!("kept: port {}, and the socket in {}", plan.port, plan.origin.socket_dirs.join(", ")),
        format!("kept: all roles and extensions, {}", counted.join(", ")),
    ];
    if !survey.has_checksums {
        kept.push("kept: data checksums are off, so integrity checks do not check pages".to_owned());
    }
    kept
}

/// Who can connect after the takeover, and cannot now.
fn wider_access(
    survey: &Survey,
    settings: &Settings<'_>,
    old_rules: &[Rule],
    new_listen: &str,
) -> Vec<Consequence> {
    let admitting = |applies: fn(&Rule) -> bool| {
        let rules = old_rules.iter().filter(|rule| rule.admits() && applies(rule));
        Some(some_names(rules.map(|rule| &rule.quoted))).filter(|names| !names.is_empty())
    };
    let mut wider = Vec::new();
    let old_listen = settings.value("listen_addresses");
    if listen::grows(old_listen, new_listen)
        && let Some(names) = admitting(Rule::is_remote)
    {
        wider.push(format!(
            "the server listens on '{new_listen}' instead of '{old_listen}', so more hosts can reach these rules: {names}"
        ));
    }
    if survey.certificate.is_none()
        && let Some(names) = admitting(Rule::needs_tls)
    {
        wider.push(format!("TLS is turned on, so these rules begin to admit clients: {names}"));
    }
    if survey.certificate.is_some() && settings.value("ssl_min_protocol_version") == "TLSv1.3" {
        wider.push("the server accepts TLS 1.2 in addition to TLS 1.3".to_owned());
    }
    wider.into_iter().map(|description| Kind::WiderAccess.because(description)).collect()
}

/// What an operator chose, and Reeve cannot keep.
fn other_settings(settings: &Settings<'_>, connections: u32) -> Vec<Consequence> {
    let mut lost = Vec::new();
    let logging = settings.lost_logging();
    if !logging.is_empty() {
        lost.push(format!(
            "Reeve keeps tenants' data out of PostgreSQL's log, so this logging stops for all databases: {}",
            logging.join(", ")
        ));
    }
    let oldest = settings.value("ssl_min_protocol_version");
    if settings.value("ssl") == "on" && ["TLSv1", "TLSv1.1"].contains(&oldest) {
        lost.push(format!("the oldest version of TLS that clients can use rises from {oldest} to TLSv1.2"));
    }
    if connections > CONNECTIONS_MAX {
        lost.push(format!("max_connections falls from {connections} to {CONNECTIONS_MAX}"));
    }
    lost.into_iter().map(|description| Kind::OtherSettings.because(description)).collect()
}
