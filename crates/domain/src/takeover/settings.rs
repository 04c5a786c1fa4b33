//! Divides a server's settings into those that it keeps and those that Reeve sets.

use std::collections::BTreeMap;
use std::path::Path;

use super::{FORMAT, Inherited, Setting, Survey};

/// Owned settings whose values the plan does not show: it describes them in other words, or they may hold a password.
/// With `external_pid_file`, systemd would take Reeve's postmaster for the former unit's.
const OWNED_UNSHOWN: &str = "data_directory config_file hba_file ident_file external_pid_file listen_addresses port \
    unix_socket_directories max_connections ssl_cert_file ssl_key_file ssl_ca_file ssl_passphrase_* archive_command \
    archive_library archive_cleanup_command restore_command recovery_end_command primary_*";
/// The other owned settings. A final `*` matches any text.
const OWNED: &str = "cluster_name superuser_reserved_connections ssl ssl_min_protocol_version password_encryption \
    fsync full_page_writes wal_level wal_log_hints archive_mode recovery_* promote_trigger_file hot_standby \
    synchronous_standby_names allow_system_* lc_messages update_process_title track_activities track_counts \
    logging_collector syslog_* pgaudit.* log_* debug_print_*";
/// Exceptions to the patterns. An operator may set these for any group.
const NOT_OWNED: &str =
    "log_autovacuum_min_duration log_checkpoints log_lock_waits log_temp_files recovery_prefetch";

/// The values that the agent gives to owned settings, as `SHOW` prints them. The other owned settings that the
/// plan shows get PostgreSQL's default.
const SET_BY_REEVE: [(&str, &str); 30] = [
    ("archive_mode", "on"),
    ("fsync", "on"),
    ("full_page_writes", "on"),
    ("lc_messages", "C"),
    ("log_connections", "on"),
    ("log_destination", "jsonlog"),
    ("log_directory", "log"),
    ("log_disconnections", "on"),
    ("log_error_verbosity", "verbose"),
    ("log_file_mode", "0600"),
    ("log_filename", "postgresql-%Y-%m-%d_%H%M%S.log"),
    ("log_min_error_statement", "panic"),
    ("log_min_messages", "notice"),
    ("log_parameter_max_length", "0"),
    ("log_rotation_age", "1h"),
    ("log_rotation_size", "10MB"),
    ("log_statement", "ddl"),
    ("log_timezone", "UTC"),
    ("logging_collector", "on"),
    ("password_encryption", "scram-sha-256"),
    ("pgaudit.log", "ddl,role"),
    ("pgaudit.log_parameter", "off"),
    ("pgaudit.role", "ctl_audit"),
    ("recovery_init_sync_method", "syncfs"),
    ("ssl", "on"),
    ("ssl_min_protocol_version", "TLSv1.2"),
    ("superuser_reserved_connections", "10"),
    ("update_process_title", "on"),
    ("wal_level", "logical"),
    ("wal_log_hints", "on"),
];

/// Whether Reeve decides a setting's value on a taken-over server. The server keeps every other setting.
pub fn is_owned(setting: &str) -> bool {
    let name = setting.to_ascii_lowercase();
    (is_among(&name, OWNED) || is_among(&name, OWNED_UNSHOWN)) && !is_among(&name, NOT_OWNED)
}

fn is_among(name: &str, patterns: &str) -> bool {
    patterns.split_whitespace().any(|pattern| match pattern.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => name == pattern,
    })
}

/// A server's settings, by their names in lower case.
pub(super) struct Settings<'a>(BTreeMap<String, &'a Setting>);

impl<'a> Settings<'a> {
    pub(super) fn of(survey: &'a Survey) -> Settings<'a> {
        Settings(survey.settings.iter().map(|(name, setting)| (name.to_ascii_lowercase(), setting)).collect())
    }

    /// Empty if the server does not have the setting.
    pub(super) fn value(&self, name: &str) -> &'a str {
        self.0.get(name).copied().map_or("", |setting| setting.value.trim())
    }

    /// The entries of a list such as `a, "b,c"`.
    pub(super) fn list(&self, name: &str) -> Vec<String> {
        let (mut entries, mut entry, mut is_quoted) = (Vec::new(), String::new(), false);
        let mut chars = self.value(name).chars().peekable();
        while let Some(c) = chars.next() {
            match c {
                '"' if is_quoted && chars.next_if_eq(&'"').is_some() => entry.push(c),
                '"' => is_quoted = !is_quoted,
                ',' if !is_quoted => entries.push(std::mem::take(&mut entry)),
                _ => entry.push(c),
            }
        }
        entries.push(entry);
        entries.iter().map(|entry| entry.trim().to_owned()).filter(|entry| !entry.is_empty()).collect()
    }

    /// The folders of the sockets. PostgreSQL runs in its data folder, so a relative path starts there.
    pub(super) fn socket_dirs(&self, data_dir: &Path) -> Vec<String> {
        let absolute = |dir: String| match dir.starts_with('@') {
            true => dir,
            false => data_dir.join(dir).display().to_string(),
        };
        self.list("unix_socket_directories").into_iter().map(absolute).collect()
    }

    /// The settings that the server keeps. The time zone is always among them, because Reeve's default differs.
    pub(super) fn inherited(&self) -> Inherited {
        let kept = self
            .0
            .iter()
            .filter(|(name, setting)| (setting.is_explicit || *name == "timezone") && !is_owned(name));
        let settings = kept.map(|(name, setting)| (name.clone(), setting.value.clone())).collect();
        Inherited { format: FORMAT, settings }
    }

    /// One line for each owned setting that changes.
    pub(super) fn changes(&self) -> Vec<String> {
        let mut changes = Vec::new();
        for (name, Setting { value: old, is_explicit }) in
            self.0.iter().map(|(name, setting)| (name, *setting))
        {
            match SET_BY_REEVE.iter().find(|(set, _)| *set == name.as_str()) {
                Some((_, new)) if old.as_str() == *new => {}
                Some((_, new)) => changes.push(format!("{name} changes from '{old}' to '{new}'")),
                None if *is_explicit && is_owned(name) && !is_among(name, OWNED_UNSHOWN) => {
                    changes.push(format!("{name} changes from '{old}' to PostgreSQL's default"));
                }
                None => {}
            }
        }
        changes
    }

    /// The logging that an operator chose and that Reeve turns off, as `name = 'value'`.
    pub(super) fn lost_logging(&self) -> Vec<String> {
        let is_positive = |name| self.value(name).parse::<f64>().is_ok_and(|number| number > 0.0);
        let is_threshold = |name| self.value(name).starts_with(|c: char| c.is_ascii_digit());
        let has_other = |name, kept: &[&str]| {
            let mut entries = self.list(name).into_iter().map(|entry| entry.to_ascii_lowercase());
            entries.any(|entry| !entry.starts_with('-') && !kept.contains(&entry.as_str()))
        };
        let all = [
            ("log_statement", has_other("log_statement", &["none", "ddl"])),
            ("log_duration", self.value("log_duration") == "on"),
            ("log_min_duration_statement", is_threshold("log_min_duration_statement")),
            ("log_min_duration_sample", is_threshold("log_min_duration_sample")),
            ("log_transaction_sample_rate", is_positive("log_transaction_sample_rate")),
            ("log_destination", has_other("log_destination", &["stderr", "jsonlog"])),
            ("pgaudit.log", has_other("pgaudit.log", &["none", "ddl", "role"])),
            ("pgaudit.role", has_other("pgaudit.role", &["ctl_audit"])),
        ];
        let lost = all.into_iter().filter(|(_, is_lost)| *is_lost);
        lost.map(|(name, _)| format!("{name} = '{}'", self.value(name))).collect()
    }
}
