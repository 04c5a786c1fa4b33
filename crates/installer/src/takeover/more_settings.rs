//! The changes of settings that the agent makes beyond those in the plan: limits, and where things are.

use std::collections::BTreeMap;

use reeve_domain::takeover::Setting;

/// The agent raises these limits, and keeps a larger value. The host's tuning decides the numbers.
const LIMITS: [(&str, u32); 3] =
    [("max_locks_per_transaction", 256), ("max_replication_slots", 120), ("max_wal_senders", 120)];
/// The files that the agent keeps in the data folder.
const FILES: [(&str, &str); 6] = [
    ("config_file", "postgresql.conf"),
    ("hba_file", "pg_hba.conf"),
    ("ident_file", "pg_ident.conf"),
    ("ssl_ca_file", "reeve_root.crt"),
    ("ssl_cert_file", "reeve_server.crt"),
    ("ssl_key_file", "reeve_server.key"),
];
/// Their values are not shown, because some may hold a password.
const CLEARED: &str = "external_pid_file archive_library archive_cleanup_command restore_command recovery_end_command \
    primary_conninfo primary_slot_name ssl_passphrase_command ssl_passphrase_command_supports_reload";

/// One line for each setting that changes.
pub(super) fn changes(settings: &BTreeMap<String, Setting>, data_dir: &std::path::Path) -> Vec<String> {
    let value = |name: &str| settings.get(name).map(|setting| setting.value.as_str());
    let mut lines = Vec::new();
    for (name, needed) in LIMITS {
        if let Some(old) = value(name).filter(|old| old.parse::<u32>().is_ok_and(|old| old < needed)) {
            lines.push(format!("{name} changes from '{old}' to '{needed}'"));
        }
    }
    for (name, file) in FILES {
        let new = data_dir.join(file);
        if let Some(old) = value(name).filter(|old| data_dir.join(old) != new) {
            lines.push(format!("{name} changes from '{old}' to '{}'", new.display()));
        }
    }
    let is_set =
        |name: &&str| settings.get(*name).is_some_and(|old| old.is_explicit && !old.value.is_empty());
    let cleared = CLEARED.split_whitespace().filter(is_set);
    lines.extend(cleared.map(|name| format!("{name} changes to PostgreSQL's default")));
    lines.push("unix_socket_directories gains the agent's own folder".to_owned());
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_setting_that_changes_is_listed() {
        for (name, value, expected) in [
            ("max_locks_per_transaction", "64", Some("from '64' to '256'")),
            ("max_locks_per_transaction", "256", None),
            ("max_replication_slots", "10", Some("from '10' to '120'")),
            ("max_wal_senders", "500", None),
            ("hba_file", "/etc/rules", Some("from '/etc/rules' to '/srv/main/pg_hba.conf'")),
            ("hba_file", "/srv/main/pg_hba.conf", None),
            ("primary_conninfo", "password=secret", Some("to PostgreSQL's default")),
            ("restore_command", "", None),
        ] {
            let setting = Setting { value: value.to_owned(), is_explicit: true };
            let lines = changes(&[(name.to_owned(), setting)].into(), "/srv/main".as_ref());
            let start = format!("{name} changes ");
            assert_eq!(lines.iter().find_map(|line| line.strip_prefix(&start)), expected, "{name}");
        }
    }
}
