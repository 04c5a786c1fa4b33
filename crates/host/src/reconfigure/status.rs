//! Queries PostgreSQL for the status of each setting.

use std::collections::{BTreeMap, BTreeSet};

use reeve_database::Error;
use reeve_domain::group::config::{SettingState, SettingStatus, Status};
use reeve_domain::tenant::profile::semantics::COMPARED;

use super::restart::limits_to_lower;
use crate::handle::Host;
use crate::tuning::logical;

/// Returns a row for each line of the configuration files. The row has the setting's name, whether `ALTER SYSTEM`
/// wrote the line, and whether applying the line failed.
const IN_FILES: &str = "SELECT lower(name), sourcefile <> current_setting('config_file'), error IS NOT NULL \
    FROM pg_file_settings WHERE name IS NOT NULL";
/// The running values of the settings. A value is NULL if the agent's own session overrides it.
///
/// The query trusts `pending_restart` only if the running value came from a configuration file, or if such a file has
/// a line for the setting. The flag alone is unreliable: PostgreSQL leaves it set when a line is added and then
/// removed again before the restart.
const RUNNING: &str = "SELECT lower(name), CASE WHEN source <> 'client' THEN current_setting(name) END, \
    pending_restart AND (source = 'configuration file' OR lower(name) = ANY ($2)) \
        AND (name, source) <> ('listen_addresses', 'command line') \
    FROM pg_settings WHERE lower(name) = ANY ($1) OR pending_restart";
/// The server's values of the settings `$1`, even where this session, its role or its database overrides them.
const OF_SERVER: &str = "SELECT lower(s.name), coalesce( \
        CASE WHEN s.source IN ('default', 'configuration file') THEN current_setting(s.name) END, \
        (SELECT f.setting FROM pg_file_settings f WHERE lower(f.name) = lower(s.name) AND f.error IS NULL \
            ORDER BY f.seqno DESC LIMIT 1), \
        s.boot_val, '') \
    FROM pg_settings s WHERE lower(s.name) = ANY ($1)";

const NOT_LOADED: &str =
    "has no effect until PostgreSQL starts with shared_preload_libraries=pg_stat_statements";

/// The state of each setting on this instance. Covers the group's settings, and the defaults that the agent sized for
/// this machine. On a taken-over server, also covers the settings that change what a tenant's SQL means, because the
/// registry cannot assume Reeve's defaults there.
pub async fn settings_status(host: &Host) -> Result<Status, Error> {
    let tuning = host.tuning();
    let stored = tuning.stored.lock().clone();
    let names = stored.desired.settings.keys().chain(stored.rejected.keys());
    // Also report `wal_level`, and the logical decoding settings that ALTER SYSTEM has changed. The registry checks
    // these settings to find out whether this member can run change streams.
    let (altered, logical) = (host.installation().altered_settings(), logical::settings());
    let logical = logical.iter().map(|(name, _)| name);
    let names = names.chain(logical.filter(|name| *name == "wal_level" || altered.contains_key(*name)));
    let mut names: BTreeSet<&String> = names.chain(tuning.defaults.keys()).collect();

    // Open a new session, because it inherits the postmaster's current values.
    let mut session = host.server().control("postgres").await?;
    let lines: Vec<(String, bool, bool)> = sqlx::query_as(IN_FILES).fetch_all(&mut session).await?;
    let rows: Vec<(String, Option<String>, bool)> = sqlx::query_as(RUNNING)
        .bind(names.iter().map(|name| name.as_str()).collect::<Vec<_>>())
        .bind(lines.iter().map(|(name, ..)| name.as_str()).collect::<Vec<_>>())
        .fetch_all(&mut session)
        .await?;
    let mut compared: BTreeMap<String, String> = BTreeMap::new();
    if host.installation().is_taken_over() {
        let query = sqlx::query_as(OF_SERVER).bind(COMPARED.map(|(name, _)| name).to_vec());
        let values: Vec<(String, String)> = query.fetch_all(&mut session).await?;
        compared.extend(values);
    }
    let running: BTreeMap<&String, &Option<String>> =
        rows.iter().map(|(name, value, _)| (name, value)).collect();
    let lowered = match host.leads_standbys() {
        true => limits_to_lower(host).await?,
        false => Vec::new(),
    };
    // A promoted standby still runs with its old primary's limits, such as `max_connections`. Those limits are on its
    // command line, so PostgreSQL does not show the configured lower values as pending. Add those settings to
    // `pending` here.
    let pending = rows.iter().filter(|row| row.2 || lowered.contains(&row.0.as_str()));
    let pending: BTreeSet<&String> = pending.map(|row| &row.0).collect();
    names.extend(&pending);
    names.extend(compared.keys());

    let status = |name: &String| {
        let lines = || lines.iter().filter(|line| line.0 == *name);
        let (state, message) = match stored.rejected.get(name) {
            Some(rejection) => (SettingState::Rejected, rejection.message.clone()),
            None if lines().any(|line| line.1) => (
                SettingState::Overridden,
                format!("ALTER SYSTEM sets it; run ALTER SYSTEM RESET {name} on this instance and reload"),
            ),
            None if pending.contains(name) => (SettingState::PendingRestart, String::new()),
            // A library checks its own settings only once it is loaded.
            None if lines().any(|line| line.2) => {
                (SettingState::Rejected, format!("invalid value for parameter \"{name}\""))
            }
            None if name.contains('.') && !running.contains_key(name) => {
                (SettingState::PendingRestart, NOT_LOADED.to_owned())
            }
            None => (SettingState::Applied, String::new()),
        };
        let is_written = matches!(state, SettingState::Applied | SettingState::Rejected);
        let written = stored.accepted.get(name).filter(|_| is_written);
        let running = running.get(name).and_then(|value| value.as_ref()).or(written);
        let running = compared.get(name).or(running);
        SettingStatus { state, running: running.cloned().unwrap_or_default(), message }
    };
    let programs_replaced = host.postmaster().has_new_programs(host.leads_standbys()).await;
    Ok(Status {
        programs_replaced,
        lowers_limits: !lowered.is_empty(),
        revision: stored.desired.revision,
        restart_revision: stored.restart_done,
        settings: names.into_iter().map(|name| (name.clone(), status(name))).collect(),
    })
}
