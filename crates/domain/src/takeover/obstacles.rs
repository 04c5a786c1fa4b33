//! Finds what must change on a server before Reeve can take it over.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::rules::{self, Rule};
use super::settings::Settings;
use super::{Plan, Request, Survey, listen};
use crate::consequence::some_names;
use crate::group::taken_over::CA_BYTES_MAX;
use crate::group::updates::bugs::MAJORS;
use crate::values::Cidr;

/// Archive commands that archive nothing.
const IDLE_COMMANDS: [&str; 5] = ["", ":", "true", "/bin/true", "/usr/bin/true"];
/// The maps that the agent writes to `pg_ident.conf`.
const OWN_MAPS: [&str; 2] = ["ctl", "members"];

/// Something that prevents the takeover. No flag overrides it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Obstacle {
    pub what: String,
    pub remedy: String,
}

#[derive(Default)]
struct Found(Vec<Obstacle>);

impl Found {
    fn add(&mut self, what: impl Into<String>, remedy: impl Into<String>) {
        self.0.push(Obstacle { what: what.into(), remedy: remedy.into() });
    }

    /// Adds an obstacle that lists the names, if there are any.
    fn add_for(&mut self, what: &str, names: &[String], remedy: &str) {
        if !names.is_empty() {
            self.add(format!("{what}: {}", some_names(names)), remedy);
        }
    }
}

/// Every obstacle to `plan`, so that the operator can remove them all before the next attempt.
pub(super) fn find(
    survey: &Survey,
    request: &Request,
    settings: &Settings<'_>,
    rules: &[Rule],
    plan: &Plan,
) -> Vec<Obstacle> {
    let mut found = Found::default();
    server(&mut found, survey, request);
    replication(&mut found, survey, settings);
    configuration(&mut found, survey, settings);
    access(&mut found, survey, rules, plan);
    claim(&mut found, survey, request);
    if request.converts.is_some() {
        tenants_access(&mut found, survey, request, rules, plan);
    }
    found.0
}

fn server(found: &mut Found, survey: &Survey, request: &Request) {
    let [oldest, .., newest] = MAJORS;
    if !MAJORS.contains(&survey.major) {
        found.add(
            format!("the server runs PostgreSQL {}, and Reeve runs {oldest} to {newest}", survey.major),
            "upgrade to one of these versions, or copy the databases with `reeve tenant import`",
        );
    }
    if let Some(manager) = &survey.manager {
        found.add(
            format!("{manager} manages the server"),
            "stop that program for good, and run PostgreSQL on this host with its own service or with pg_ctl",
        );
    }
    found.add_for(
        "these units would stop with the server's unit, and could not start again",
        &survey.dependent_units,
        "in each, replace Requires= or BindsTo= on the server's unit by After=, and run `systemctl daemon-reload`",
    );
    if let Some(user) = request.service_user.as_ref().filter(|user| **user != survey.os_user) {
        found.add(
            format!("the server runs as {}, and the agent's service runs it as {user}", survey.os_user),
            format!("give the data folder to {user}, and start the server as that user"),
        );
    }
    if !survey.databases.iter().any(|name| name == "postgres") {
        found.add(
            "the server has no database postgres, which the agent connects to",
            "run CREATE DATABASE postgres",
        );
    }
    let inside = survey.tablespaces.iter().filter(|path| path.starts_with(&survey.data_dir));
    found.add_for(
        "pgBackRest cannot back up a tablespace inside the data folder",
        &inside.map(|path| path.display().to_string()).collect::<Vec<_>>(),
        "move its objects to a tablespace outside the data folder, and drop it",
    );
}

fn replication(found: &mut Found, survey: &Survey, settings: &Settings<'_>) {
    if survey.is_in_recovery {
        found.add("the server is a standby", "take over its primary, or promote this server first");
    }
    found.add_for(
        "standbys that Reeve does not run stream from the server",
        &survey.standbys,
        "stop them and drop their slots; after the takeover, add standbys with `reeve host invite agent`",
    );
    if !settings.value("synchronous_standby_names").is_empty() {
        found.add(
            "synchronous_standby_names is set, so commits wait for standbys that Reeve does not run",
            "set it to '', and reload the server",
        );
    }
    if !["", "16MB"].contains(&settings.value("wal_segment_size")) {
        found.add(
            "wal_segment_size is not 16 MB, the only size that Reeve's WAL archive reads",
            "stop the server cleanly, run `pg_resetwal --wal-segsize=16` on its data folder, and start it",
        );
    }
    if ["on", "always"].contains(&settings.value("archive_mode")) {
        // The values are not quoted, because they may hold a password.
        if !IDLE_COMMANDS.contains(&settings.value("archive_command")) {
            found.add(
                "archive_command sends the WAL to another archive, which would get no more of it",
                "take a last backup with that tool, set archive_command to '/bin/true', and reload the server",
            );
        }
        if !settings.value("archive_library").is_empty() {
            found.add(
                "archive_library sends the WAL to another archive, which would get no more of it",
                "take a last backup with that tool, set archive_library to '', and reload the server",
            );
        }
    }
}

fn configuration(found: &mut Found, survey: &Survey, settings: &Settings<'_>) {
    found.add_for(
        "these settings wait for a restart",
        &survey.pending_restart,
        "restart the server, or undo the change and reload it",
    );
    for error in &survey.file_errors {
        found.add(format!("the configuration has an error: {error}"), "correct it, and reload the server");
    }
    let unread =
        ["port", "max_connections"].into_iter().filter(|name| settings.value(name).parse::<u32>().is_err());
    found.add_for(
        "these settings could not be read",
        &unread.map(str::to_owned).collect::<Vec<_>>(),
        "give --superuser the name of a superuser",
    );
    for name in ["ssl_crl_file", "ssl_crl_dir"] {
        if !settings.value(name).is_empty() {
            found.add(
                format!("{name} is set, so PostgreSQL would refuse Reeve's certificates, whose CA has no such list"),
                "replace the client CA if it has revoked certificates that are still valid; then set it to '', and reload the server",
            );
        }
    }
    if ["TLSv1", "TLSv1.1"].contains(&settings.value("ssl_max_protocol_version")) {
        found.add(
            "ssl_max_protocol_version rules out TLS 1.2, which Reeve needs",
            "set it to '', and reload the server",
        );
    }
    if settings.value("db_user_namespace") == "on" {
        found.add(
            "db_user_namespace is on, so Reeve's logins would not be found",
            "rename the roles that depend on it, turn it off, and reload the server",
        );
    }
}

fn access(found: &mut Found, survey: &Survey, rules: &[Rule], plan: &Plan) {
    if plan.origin.socket_dirs.is_empty() {
        found.add("the server has no Unix socket", "set unix_socket_directories, and restart the server");
    }
    if rules.is_empty() {
        found.add(
            "pg_hba.conf is missing or has no rules, so every present login would be refused",
            "restore the file that the server loaded",
        );
    }
    if plan.origin.certificate.as_ref().is_some_and(|kept| kept.ca_pem.len() > CA_BYTES_MAX) {
        found.add(
            format!("the CA of the server's certificate has more than {} KiB", CA_BYTES_MAX >> 10),
            "give --certificate-ca a file with only the root of that certificate",
        );
    }
    let maps = rules::map_names(&survey.ident);
    let own = OWN_MAPS.map(str::to_owned).into_iter().filter(|name| maps.contains(name));
    found.add_for(
        "pg_ident.conf has maps with the names of Reeve's own",
        &own.collect::<Vec<_>>(),
        "rename them there and in pg_hba.conf, and reload the server",
    );
}

/// Checks that the server belongs to the external group that is converted, or else to no group.
fn claim(found: &mut Found, survey: &Survey, request: &Request) {
    let group = &request.group;
    let claimant =
        survey.claim.as_deref().map(|claim| claim.rsplit_once(", group ").map_or("", |(_, group)| group));
    let on_its_host = format!("run this command on the host of group {group}'s server");
    match (&request.converts, claimant) {
        (Some(identifier), _) if *identifier != survey.system_identifier => found.add(
            format!(
                "group {group} uses the server with the system identifier {identifier}, and this server has {}",
                survey.system_identifier
            ),
            on_its_host,
        ),
        (Some(_), None) => found.add(format!("the server does not have the roles of group {group}"), on_its_host),
        (Some(_), Some(claimant)) if claimant == group => {}
        (_, Some(_)) => found.add(
            format!("an external group already uses the server ({})", survey.claim.as_deref().unwrap_or_default()),
            "convert that group: in its cluster, run `reeve host invite agent --take-over` with that group as --group",
        ),
        (None, None) => {}
    }

    // A claim consists of three objects whose names end alike. Those of a second cluster end differently.
    let mut marks = survey.control_names.iter().filter_map(|name| name.strip_prefix("ctl_mark_"));
    let ending = marks.next().filter(|_| survey.claim.is_some());
    let is_expected = |name: &str| {
        let ends_alike = |start: &str| ending.is_some() && name.strip_prefix(start) == ending;
        name == "ctl_audit" || ["ctl_mark_", "ctl_owner_", "ctl_canary_"].into_iter().any(ends_alike)
    };
    let others: Vec<String> =
        survey.control_names.iter().filter(|name| !is_expected(name)).cloned().collect();
    found.add_for(
        "these roles or databases have names that Reeve reserves",
        &others,
        "rename or drop them; if they belong to another Reeve cluster, remove its group from this server first",
    );
}

/// Checks that the tenants of an external group can still connect. From now on, only Reeve's rules admit them.
fn tenants_access(found: &mut Found, survey: &Survey, request: &Request, rules: &[Rule], plan: &Plan) {
    const REMEDY: &str = "name the networks of the tenants' clients with --allow";
    let probed = listen::probed(&plan.listen);
    let is_admitted = |client: &IpAddr| {
        Some(*client) == probed || plan.default_cidrs.iter().any(|cidr| cidr.contains(*client))
    };
    let clients = survey.tenant_clients.iter().map(IpAddr::to_canonical);
    let refused: BTreeSet<IpAddr> = clients.filter(|client| !is_admitted(client)).collect();
    found.add_for(
        "tenants are connected from addresses that would be refused",
        &refused.iter().map(IpAddr::to_string).collect::<Vec<_>>(),
        REMEDY,
    );

    let own = listen::entries(&plan.listen).into_iter().chain(["127.0.0.0/8", "127.0.0.1", "::1"]);
    let own: Vec<Cidr> = own.filter_map(|entry| Cidr::parse(entry).ok()).collect();
    if request.allow.iter().all(|cidr| own.contains(cidr)) {
        let open = rules.iter().filter(|rule| rule.admits_clients() && rule.has_unlisted_addresses());
        found.add_for(
            "tenants' clients may depend on rules that name no network, and would be refused",
            &open.map(|rule| rule.quoted.clone()).collect::<Vec<_>>(),
            REMEDY,
        );
    }
}
