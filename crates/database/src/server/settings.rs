//! The settings of every session that the agent or one of its tools opens.
//!
//! Server, database and role settings are tuned for applications, and may not suit Reeve's sessions. Reeve therefore
//! sends its own values in the startup packet. These values take precedence, apply before the first statement, and
//! survive `RESET ALL`.

use std::fmt::Write;

use sqlx::postgres::PgConnectOptions;

use super::capabilities::{Capabilities, Capability};
use crate::error::sqlstate_of;
use crate::identifiers::literal;

/// Overrides for every session. With other values, these settings could make a statement fail, end the session, or
/// change how SQL is parsed.
const COMMON: [(&str, &str); 17] = [
    ("statement_timeout", "0"),
    ("lock_timeout", "0"),
    ("idle_session_timeout", "0"),
    ("idle_in_transaction_session_timeout", "0"),
    ("tcp_keepalives_idle", "0"),
    ("tcp_keepalives_interval", "0"),
    ("tcp_keepalives_count", "0"),
    ("tcp_user_timeout", "0"),
    // A standby refuses serializable transactions.
    ("default_transaction_isolation", "read committed"),
    ("default_transaction_read_only", "off"),
    ("default_transaction_deferrable", "off"),
    ("exit_on_error", "off"),
    ("vacuum_cost_delay", "0"),
    ("standard_conforming_strings", "on"),
    ("quote_all_identifiers", "off"),
    ("array_nulls", "on"),
    ("transform_null_equals", "off"),
];

/// Settings that a session can do without, and that PostgreSQL refuses on some operating systems, such as Windows. Send
/// them only to a server that is known to accept them. This one ends the statement of a client that has vanished.
pub const OPTIONAL: [(&str, &str); 1] = [("client_connection_check_interval", "1s")];

/// The settings that change the meaning or the speed of Reeve's own SQL, or the text of its results.
const OWN_SQL: [(&str, &str); 25] = [
    // Objects in a tenant's schemas must not shadow PostgreSQL's own.
    ("search_path", "pg_catalog,pg_temp"),
    ("xmloption", "content"),
    ("gin_fuzzy_search_limit", "0"),
    ("stats_fetch_consistency", "cache"),
    // These make rows hash identically on every server.
    ("DateStyle", "ISO,MDY"),
    ("TimeZone", "UTC"),
    ("IntervalStyle", "postgres"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
    // A notice may hold row data, and would reach the agent's log.
    ("client_min_messages", "error"),
    // Catalog queries finish faster than the JIT compiler loads or workers start.
    ("jit", "off"),
    ("max_parallel_workers_per_gather", "0"),
    ("plan_cache_mode", "auto"),
    ("enable_seqscan", "on"),
    ("enable_indexscan", "on"),
    ("enable_indexonlyscan", "on"),
    ("enable_bitmapscan", "on"),
    ("enable_tidscan", "on"),
    ("enable_sort", "on"),
    ("enable_hashagg", "on"),
    ("enable_nestloop", "on"),
    ("enable_mergejoin", "on"),
    ("enable_hashjoin", "on"),
    ("join_collapse_limit", "8"),
    ("from_collapse_limit", "8"),
];

/// The settings for a WAL receiver. A WAL receiver runs no SQL, so it needs only a few settings. Keep this text short,
/// because it goes into `primary_conninfo`, which PostgreSQL truncates after 1024 bytes.
pub const OF_WAL_RECEIVER: &str = "-c idle_session_timeout=0 -c tcp_keepalives_idle=0 \
    -c tcp_keepalives_interval=0 -c tcp_keepalives_count=0";

/// Whether the [`OPTIONAL`] settings may be why a login failed: a setting is unknown, invalid, unsupported or reserved.
pub fn may_refuse_optional(error: &sqlx::Error) -> bool {
    sqlstate_of(error).is_some_and(|code| ["42704", "22023", "0A000", "55P02"].contains(&code.as_str()))
}

/// The settings that one session starts with.
#[derive(Clone, Debug)]
pub struct SessionSettings(Vec<(&'static str, String)>);

impl SessionSettings {
    /// For Reeve's own SQL as the superuser, on a server of this major version that the agent runs.
    pub fn superuser(major: u32) -> SessionSettings {
        SessionSettings::admin(major, Capabilities::of_superuser(major)).with(OPTIONAL)
    }

    /// For Reeve's own SQL as the admin account. Privileged settings are included only if the account may change them,
    /// because PostgreSQL would otherwise refuse the login.
    pub(crate) fn admin(major: u32, capabilities: Capabilities) -> SessionSettings {
        let privileged = [
            (Capability::TempFileLimit, ("temp_file_limit", "-1")),
            // Override the role's `log_statement = all`, which would log each of the agent's queries.
            (Capability::LogSettings, ("log_statement", "ddl")),
        ];
        let privileged = privileged
            .into_iter()
            .filter_map(|(needed, setting)| capabilities.has(needed).then_some(setting));
        // If the database has a `role` setting, the session would switch to that role and lose the account's
        // privileges.
        let privileged = privileged.chain([("role", "none")]);
        SessionSettings::common(major).with(OWN_SQL).with(privileged)
    }

    /// For Reeve's own SQL as a role other than the admin account. Such a role cannot turn off `temp_file_limit`.
    /// `work_mem` is raised instead, so that sorts run in memory and need no temporary files.
    pub fn unprivileged(major: u32) -> SessionSettings {
        let own = [("work_mem", "64MB"), ("local_preload_libraries", "")];
        SessionSettings::common(major).with(OWN_SQL).with(own)
    }

    /// For Reeve's own SQL on a server whose version may be unknown, such as another member of the group.
    /// `transaction_timeout` is left out, because servers before 17 would refuse the login.
    pub fn peer() -> SessionSettings {
        SessionSettings::unprivileged(0)
    }

    /// For a tenant's migrations, whose SQL must behave as it does in the application's sessions.
    pub fn migration(major: u32) -> SessionSettings {
        // With `row_security` off, a statement fails instead of missing the rows that a policy hides.
        SessionSettings::common(major)
            .with([("synchronous_commit", "on"), ("row_security", "off")])
            .without("standard_conforming_strings")
            .without("array_nulls")
            .without("transform_null_equals")
    }

    fn common(major: u32) -> SessionSettings {
        // PostgreSQL refuses a login that names an unknown setting.
        let since_17 = (major >= 17).then_some(("transaction_timeout", "0"));
        SessionSettings(Vec::new()).with(COMMON).with(since_17)
    }

    /// Adds or replaces settings.
    pub fn with<'a>(mut self, settings: impl IntoIterator<Item = (&'static str, &'a str)>) -> Self {
        for (name, value) in settings {
            self = self.without(name);
            self.0.push((name, value.to_owned()));
        }
        self
    }

    /// Removes a setting, so that the server's own value applies.
    pub(crate) fn without(mut self, name: &str) -> Self {
        self.0.retain(|(known, _)| *known != name);
        self
    }

    /// New sqlx connection options with these settings.
    pub fn connect_options(self) -> PgConnectOptions {
        self.added_to(PgConnectOptions::new_without_pgpass())
    }

    /// Adds these settings to `options`, overriding any earlier values of the same settings.
    pub fn added_to(self, options: PgConnectOptions) -> PgConnectOptions {
        options.options(self.0)
    }

    /// A statement that applies these settings, skipping any that the server does not know.
    pub(crate) fn statement(&self) -> String {
        let rows = self.0.iter().map(|(name, value)| format!("({}, {})", literal(name), literal(value)));
        format!(
            "SELECT pg_catalog.set_config(name, value, false) FROM (VALUES {}) AS wanted (name, value) \
             WHERE pg_catalog.current_setting(name, true) IS NOT NULL",
            rows.collect::<Vec<_>>().join(", ")
        )
    }

    /// The value of libpq's `options` parameter, or of `PGOPTIONS`.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for (name, value) in &self.0 {
            // Writing to a String cannot fail.
            let _ = write!(text, " -c {name}={}", value.replace('\\', r"\\").replace(' ', r"\ "));
        }
        text.trim_start().to_owned()
    }
}
