//! Lists the PostgreSQL settings that an operator may not change. The registry and the agent both enforce this list.

/// The longest value, in bytes.
pub const VALUE_BYTES_MAX: usize = 255;
const NAME_BYTES_MAX: usize = 63;

/// The libraries that may be preloaded.
/// They run no commands, log no data, and start no worker that connects to a database.
const HARMLESS_LIBRARIES: [&str; 5] = ["pg_stat_statements", "pg_trgm", "plpgsql", "postgis-3", "vector"];
pub const ABOUT_PG_CRON: &str = "pg_cron keeps the jobs of a whole server in one database and can run them in any other, \
    so it cannot be confined to a tenant; schedule jobs in the application";

/// Exceptions to the patterns of `PROTECTED`.
const ALLOWED: &str = "log_autovacuum_min_duration log_checkpoints log_lock_waits log_temp_files recovery_prefetch \
    transaction_buffers pg_stat_statements.max pg_stat_statements.save pg_stat_statements.track \
    pg_stat_statements.track_planning hot_standby_feedback max_standby_streaming_delay max_standby_archive_delay";

/// The protected settings, as pairs of (reason, name patterns). A `*` matches any text, so a pattern also covers names
/// that later versions of PostgreSQL add. If several patterns match a name, the first match gives the reason.
const PROTECTED: [(&str, &str); 11] = [
    (
        "committed data must survive a crash",
        "fsync full_page_writes synchronous_commit wal_sync_method wal_log_hints data_sync_retry restart_after_crash \
         recovery_init_sync_method zero_damaged_pages ignore_*",
    ),
    ("Reeve manages TLS", "ssl ssl_*"),
    (
        "Reeve manages authentication and access",
        "password_encryption authentication_timeout scram_* krb_* gss_* oauth_* db_user_namespace *_auth_delay \
         *reserved_connections role session_authorization row_security lo_compat_privileges allow_* \
         createrole_self_grant",
    ),
    (
        "the agent's configuration file sets where PostgreSQL listens",
        "listen_addresses port unix_socket_* bonjour*",
    ),
    ("Reeve manages PostgreSQL's files", "data_directory *_file include* *_tablespace *_tablespaces"),
    (
        "it can run a command or load a library",
        "*_command *_library *_libraries *_library_path *_control_path jit_provider extension_destdir *.*",
    ),
    (
        "Reeve limits PostgreSQL's log and keeps tenants' data out of it",
        "log_* logging_collector syslog_* event_source lc_messages debug_* trace_* backtrace_* jit_dump_bitcode \
         send_abort_*",
    ),
    (
        "Reeve manages replication and archiving",
        "wal_level archive_* recovery_* primary_* synchronous_standby_names synchronized_standby_slots hot_standby* \
         max_standby_* max_wal_senders *_replication_* wal_keep_size wal_sender_timeout \
         wal_receiver_* wal_retrieve_retry_interval vacuum_defer_cleanup_age",
    ),
    (
        "Reeve's health and isolation checks read what it controls",
        "cluster_name update_process_title track_activities track_counts",
    ),
    (
        "Reeve's own SQL depends on it",
        "search_path client_encoding standard_conforming_strings backslash_quote quote_all_identifiers array_nulls \
         transform_null_equals default_transaction_read_only default_table_access_method transaction_* exit_on_error \
         event_triggers",
    ),
    ("a prepared transaction would block the deletion of its tenant", "max_prepared_transactions"),
];

/// Why a setting cannot be stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    #[error(
        "a setting's name has 1 to {NAME_BYTES_MAX} letters, digits, '_' and '.', and begins with a letter"
    )]
    Name,
    #[error(
        "the value of {0} must be one line of at most {VALUE_BYTES_MAX} bytes, without control characters"
    )]
    Value(String),
    #[error("{name} cannot be changed, because {reason}")]
    Protected { name: String, reason: &'static str },
}

/// Returns a setting's name in lower case; PostgreSQL ignores the case of names.
pub fn setting_name(text: &str) -> Result<String, SettingError> {
    let is_valid = text.len() <= NAME_BYTES_MAX
        && text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '.'));
    is_valid.then(|| text.to_ascii_lowercase()).ok_or(SettingError::Name)
}

/// Checks that an operator may give a setting this value. PostgreSQL decides whether the value is valid.
pub fn check_setting(name: &str, value: &str) -> Result<(), SettingError> {
    let name = setting_name(name)?;
    if value.len() > VALUE_BYTES_MAX || value.chars().any(char::is_control) {
        return Err(SettingError::Value(name));
    }
    match protection(&name, value) {
        // `wal_level` is protected, but an operator may raise it to `logical`, because a group created by an earlier
        // release may still have a lower level.
        Some(_) if name == "wal_level" && value.eq_ignore_ascii_case("logical") => Ok(()),
        Some(reason) => Err(SettingError::Protected { name, reason }),
        None => Ok(()),
    }
}

/// Why Reeve forbids giving this setting this value. `None` if the value is harmless.
pub fn protection(name: &str, value: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    if name == "shared_preload_libraries" {
        return value
            .split(',')
            .map(str::trim)
            .find_map(library_protection)
            .filter(|_| !value.trim().is_empty());
    }
    if name == "log_min_duration_statement" {
        return Some("it writes tenants' values to the log; `reeve group slow-statements` logs without them");
    }
    let is_among = |patterns: &str| patterns.split_whitespace().any(|pattern| matches(pattern, &name));
    let found = PROTECTED.iter().find(|(_, patterns)| is_among(patterns));
    found.filter(|_| !is_among(ALLOWED)).map(|(reason, _)| *reason)
}

fn library_protection(library: &str) -> Option<&'static str> {
    match library {
        _ if HARMLESS_LIBRARIES.contains(&library) => None,
        "pg_cron" => Some(ABOUT_PG_CRON),
        "pg_partman_bgw" => Some(
            "pg_partman's worker would run all tenants' code as one role; call run_maintenance() from the application, \
             through a SECURITY DEFINER function",
        ),
        _ => Some(
            "the only libraries that may be loaded are pg_stat_statements, pg_trgm, plpgsql, postgis-3 and vector",
        ),
    }
}

fn matches(pattern: &str, name: &str) -> bool {
    match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
        (Some(_), Some(_)) => name.contains(pattern.trim_matches('*')),
        (Some(end), None) => name.ends_with(end),
        (None, Some(start)) => name.starts_with(start),
        (None, None) => name == pattern,
    }
}
