//! Generates `postgresql.conf` and `pg_ident.conf`, and installs the TLS files.

use std::path::Path;

use crate::audit_log;
use crate::backup::roles::DUMP_ROLE;
use crate::postgres::{Error, Instance};

const SUPERUSER: &str = "ctl_agent";
const STATISTICS: &str = "pg_stat_statements";

/// The settings that `conf` writes or leaves at their defaults, as `pg_settings` shows them.
const SHOWN: [(&str, &str); 21] = [
    ("ssl", "on"),
    ("ssl_min_protocol_version", "TLSv1.2"),
    ("ssl_cert_file", "reeve_server.crt"),
    ("ssl_ca_file", "reeve_root.crt"),
    ("password_encryption", "scram-sha-256"),
    ("fsync", "on"),
    ("full_page_writes", "on"),
    ("logging_collector", "on"),
    ("log_destination", "jsonlog"),
    ("log_error_verbosity", "verbose"),
    ("log_connections", "on"),
    ("log_disconnections", "on"),
    ("log_statement", "ddl"),
    ("log_parameter_max_length", "0"),
    ("log_parameter_max_length_on_error", "0"),
    ("log_min_error_statement", "panic"),
    ("log_min_duration_statement", "-1"),
    ("session_preload_libraries", ""),
    ("local_preload_libraries", ""),
    ("allow_system_table_mods", "off"),
    ("update_process_title", "on"),
];

impl Instance {
    /// Writes the configuration and the TLS files where the instance may read them.
    pub(crate) fn configure(&self) -> Result<(), Error> {
        let (settings, owner) = (&self.inner.settings, &self.inner.owner);
        self.install_tls()?;
        self.write_conf()?;
        owner.file(
            &settings.data_dir.join("pg_ident.conf"),
            self.idents()?.as_bytes(),
        )?;
        self.write_hba_file()
    }

    /// The caller holds `hba_rules.update_lock`, so that the isolation check does not see the file half way through a
    /// change.
    pub(crate) fn write_conf(&self) -> Result<(), Error> {
        let path = self.inner.settings.data_dir.join("postgresql.conf");
        Ok(self.inner.owner.file(&path, self.conf().as_bytes())?)
    }

    pub(crate) fn install_tls(&self) -> Result<(), Error> {
        let settings = &self.inner.settings;
        let install = |from: &Path, to: &str| -> Result<(), Error> {
            Ok(self
                .inner
                .owner
                .file(&settings.data_dir.join(to), &read_pem(from)?)?)
        };
        install(&settings.tls.cert, "reeve_server.crt")?;
        install(&settings.tls.ca, "reeve_root.crt")?;
        match self.has_standbys() {
            true => self.install_member_tls(),
            false => install(&settings.tls.key, "reeve_server.key"),
        }
    }

    /// Which OS users may connect over the socket as the superuser or to dump, and which agents may replicate.
    pub(crate) fn idents(&self) -> Result<String, Error> {
        let line = |user: &String| format!("ctl {user} {SUPERUSER}\nctl {user} {DUMP_ROLE}\n");
        let users: String = self.inner.owner.peers()?.iter().map(line).collect();
        Ok(users + &self.replication_ident_lines())
    }

    /// The settings that tenant isolation depends on, as a running server shows them.
    pub fn wanted_settings(&self) -> Vec<(&'static str, String)> {
        let settings = &self.inner.settings;
        let file = |name: &str| settings.data_dir.join(name).display().to_string();
        let mut wanted = vec![
            ("config_file", file("postgresql.conf")),
            ("hba_file", file("pg_hba.conf")),
            ("ident_file", file("pg_ident.conf")),
            ("listen_addresses", super::listen::addresses(&settings.listen)),
            ("port", settings.port.to_string()),
            ("ssl_key_file", self.server_key_file()),
        ];
        if self.has_standbys() {
            wanted.push(("restart_after_crash", "off".to_owned()));
        }
        wanted.extend(SHOWN.map(|(name, value)| (name, value.to_owned())));
        wanted
    }

    /// The text of postgresql.conf. Where a setting appears twice, PostgreSQL takes the later line.
    pub(crate) fn conf(&self) -> String {
        let mut conf = self.base_conf() + &self.replication_conf();
        for (name, value) in crate::pitr::archive_settings(self) {
            conf += &format!("{name} = {}\n", quote_setting(&value));
        }
        conf += &audit_log::settings::conf();
        let mut values = self.tuned_values();
        let usual = has_library(&self.inner.bin_dir, STATISTICS).then(|| STATISTICS.to_owned());
        let libraries = values.remove("shared_preload_libraries").or(usual);
        let libraries = self.auditing().libraries(&libraries.unwrap_or_default());
        conf += &format!("shared_preload_libraries = {}\n", quote_setting(&libraries));
        conf += "# Sized from memory, or set with `reeve group config set`.\n";
        for (name, value) in values {
            conf += &format!("{name} = {}\n", quote_setting(&value));
        }
        conf
    }

    fn base_conf(&self) -> String {
        let settings = &self.inner.settings;
        let path = |value: &Path| quote_setting(&value.display().to_string());
        format!(
            "# Generated by reeve-agent. Changes are overwritten.\n\
             listen_addresses = {listen}\n\
             port = {port}\n\
             unix_socket_directories = {sockets}\n\
             max_connections = {connections}\n\
             superuser_reserved_connections = 10\n\
             pg_stat_statements.track_utility = off\n\
             fsync = on\n\
             recovery_init_sync_method = syncfs\n\
             wal_level = replica\n\
             ssl = on\n\
             ssl_min_protocol_version = 'TLSv1.2'\n\
             ssl_cert_file = 'reeve_server.crt'\n\
             ssl_key_file = 'reeve_server.key'\n\
             ssl_ca_file = 'reeve_root.crt'\n\
             password_encryption = 'scram-sha-256'\n\
             authentication_timeout = '10s'\n\
             idle_in_transaction_session_timeout = '10min'\n\
             temp_file_limit = '4GB'\n\
             max_slot_wal_keep_size = '4GB'\n\
             log_rotation_age = '1h'\n\
             log_rotation_size = '10MB'\n\
             log_parameter_max_length = 0\n\
             log_parameter_max_length_on_error = 0\n\
             timezone = 'UTC'\n",
            listen = quote_setting(&super::listen::addresses(&settings.listen)),
            port = settings.port,
            connections = settings.max_connections,
            sockets = path(&settings.socket_dir),
        )
    }
}

/// Some distributions package a library separately, and PostgreSQL does not start if one is missing.
pub(crate) fn has_library(bin_dir: &Path, name: &str) -> bool {
    let is_in = |folder: &&str| bin_dir.join(folder).join(format!("{name}.so")).exists();
    ["../lib", "../lib/postgresql"].iter().any(is_in)
}

pub(in crate::postgres) fn read_pem(path: &Path) -> Result<Vec<u8>, Error> {
    let unreadable = |error| Error::permanent("TLS", format!("cannot read {}: {error}", path.display()));
    std::fs::read(path).map_err(unreadable)
}

/// Quotes a value. Unlike in SQL, a backslash in a configuration file is always an escape.
pub(crate) fn quote_setting(value: &str) -> String {
    let escaped = value
        .replace('\\', r"\\")
        .replace('\'', "''")
        .replace('\n', r"\n");
    format!("'{escaped}'")
}
