//! Generates `postgresql.conf` and `pg_ident.conf`, and installs the TLS files.

pub(crate) mod archive_command;

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use reeve_database::roles::DUMP_ROLE;
use reeve_database::{Error, Server};
use tracing::info;

use self::archive_command::archive_settings;
use crate::audit_log::{self, Auditing};
use crate::disk;
use crate::hba::rules::{HbaRules, IN_FORCE_MAX, POLL_INTERVAL};
use crate::installation::{Installation, has_library, listen, quote_setting, read_pem};
use crate::members::{MemberSettings, Members};
use crate::postmaster::Postmaster;
use crate::tuning::Tuning;
use crate::tuning::logical::STREAMS_FILE;

const SUPERUSER: &str = "ctl_agent";
const STATISTICS: &str = "pg_stat_statements";

/// Expected values of settings, in the form that `pg_settings` shows. `conf` writes some of these settings, and leaves
/// the others at their defaults.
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

/// Writes the files that the agent generates in the data directory, and has PostgreSQL reload them.
pub struct ConfigFiles {
    installation: Arc<Installation>,
    members: Arc<Members>,
    tuning: Arc<Tuning>,
    auditing: Arc<Auditing>,
    hba: Arc<HbaRules>,
    postmaster: Arc<Postmaster>,
    server: Server,
}

impl ConfigFiles {
    pub(crate) fn new(
        installation: Arc<Installation>,
        members: Arc<Members>,
        tuning: Arc<Tuning>,
        auditing: Arc<Auditing>,
        hba: Arc<HbaRules>,
        postmaster: Arc<Postmaster>,
        server: Server,
    ) -> ConfigFiles {
        ConfigFiles { installation, members, tuning, auditing, hba, postmaster, server }
    }

    /// Writes the configuration files and the TLS files, so that PostgreSQL can read them.
    pub(crate) fn configure(&self) -> Result<(), Error> {
        let (settings, owner) = (&self.installation.settings, &self.installation.owner);
        self.install_tls()?;
        self.write_conf()?;
        owner.file(&settings.data_dir.join("pg_ident.conf"), self.idents()?.as_bytes())?;
        self.hba.write_file()
    }

    /// Writes postgresql.conf. The caller must hold [`ConfigFiles::lock`], so that the isolation check does not see the
    /// file halfway through a change.
    pub(crate) fn write_conf(&self) -> Result<(), Error> {
        let path = self.installation.settings.data_dir.join("postgresql.conf");
        Ok(self.installation.owner.file(&path, self.conf().as_bytes())?)
    }

    fn install_tls(&self) -> Result<(), Error> {
        let settings = &self.installation.settings;
        let install = |from: &Path, to: &str| -> Result<(), Error> {
            Ok(self.installation.owner.file(&settings.data_dir.join(to), &read_pem(from)?)?)
        };
        install(&settings.tls.cert, "reeve_server.crt")?;
        install(&settings.tls.ca, "reeve_root.crt")?;
        match self.members.has_standbys() {
            true => self.members.install_member_tls(),
            false => install(&settings.tls.key, "reeve_server.key"),
        }
    }

    /// The text of pg_ident.conf. It lists the OS users that may connect over the socket as the superuser or as the
    /// dump role, and the agents that may replicate.
    pub(crate) fn idents(&self) -> Result<String, Error> {
        let line = |user: &String| format!("ctl {user} {SUPERUSER}\nctl {user} {DUMP_ROLE}\n");
        let users: String = self.installation.owner.peers()?.iter().map(line).collect();
        Ok(users + &self.members.replication_ident_lines())
    }

    /// The settings that tenant isolation depends on, as a running server shows them.
    pub fn wanted_settings(&self) -> Vec<(&'static str, String)> {
        let settings = &self.installation.settings;
        let file = |name: &str| settings.data_dir.join(name).display().to_string();
        let mut wanted = vec![
            ("config_file", file("postgresql.conf")),
            ("hba_file", file("pg_hba.conf")),
            ("ident_file", file("pg_ident.conf")),
            ("listen_addresses", listen::addresses(&settings.listen)),
            ("port", settings.port.to_string()),
            ("ssl_key_file", self.members.server_key_file()),
        ];
        if self.members.has_standbys() {
            wanted.push(("restart_after_crash", "off".to_owned()));
        }
        wanted.extend(SHOWN.map(|(name, value)| (name, value.to_owned())));
        wanted
    }

    /// The text of postgresql.conf. Where a setting appears twice, PostgreSQL takes the later line.
    fn conf(&self) -> String {
        let mut conf = self.base_conf() + &self.members.replication_conf() + &self.members.kept_wal_conf();
        for (name, value) in archive_settings(&self.installation) {
            conf += &format!("{name} = {}\n", quote_setting(&value));
        }
        conf += &audit_log::settings::conf();
        let mut values = self.tuning.tuned_values();
        let usual = has_library(&self.installation.bin_dir, STATISTICS).then(|| STATISTICS.to_owned());
        let libraries = values.remove("shared_preload_libraries").or(usual);
        let libraries = self.auditing.libraries(&libraries.unwrap_or_default());
        conf += &format!("shared_preload_libraries = {}\n", quote_setting(&libraries));
        conf += "# Sized from memory, or set with `reeve group config set`.\n";
        for (name, value) in values {
            conf += &format!("{name} = {}\n", quote_setting(&value));
        }
        conf
    }

    fn base_conf(&self) -> String {
        let settings = &self.installation.settings;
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
            listen = quote_setting(&listen::addresses(&settings.listen)),
            port = settings.port,
            connections = settings.max_connections,
            sockets = path(&settings.socket_dir),
        )
    }

    /// The generated files whose content on disk differs from what the agent wrote.
    pub async fn foreign_files(&self) -> Vec<&'static str> {
        // Block changes to the HBA rules during the comparison.
        let _guard = self.hba.update_lock.lock().await;
        let _writer = disk::lock(&self.hba.writer);
        let settings = &self.installation.settings;
        let wanted = [
            ("pg_hba.conf", Some(self.hba.text())),
            ("pg_ident.conf", self.idents().ok()),
            ("postgresql.conf", Some(self.conf())),
        ];
        let is_foreign = |(name, text): &(&'static str, Option<String>)| {
            let there = std::fs::read(settings.data_dir.join(name)).ok();
            there.is_none() || there.as_deref() != text.as_deref().map(str::as_bytes)
        };
        let foreign = wanted.into_iter().filter(is_foreign);
        foreign.map(|(name, _)| name).collect()
    }

    /// Generates all the files again, and makes PostgreSQL reload them.
    pub async fn rewrite(&self) -> Result<(), Error> {
        let _guard = self.hba.update_lock.lock().await;
        self.configure()?;
        if self.hba.check_and_reload().await.is_ok() {
            return Ok(());
        }
        // The previous files may have locked the agent out, so reload with a signal, which needs no session.
        self.postmaster.signal_reload()?;
        let poll = async {
            while self.hba.check_and_reload().await.is_err() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let waited = tokio::time::timeout(IN_FORCE_MAX, poll).await;
        waited.map_err(|_| Error::retry("HBA", "the files were restored, but PostgreSQL does not answer"))
    }

    /// Applies new member settings: rewrites the affected files, and reloads PostgreSQL if it is running.
    pub(crate) async fn set_member_settings(&self, wanted: MemberSettings) -> Result<(), Error> {
        if self.members.current() == wanted {
            return Ok(());
        }
        let _files = self.hba.update_lock.lock().await;
        let before = std::mem::replace(&mut *self.members.settings.lock(), wanted.clone());
        let written = match (self.installation.has_data(), before.peers == wanted.peers) {
            (false, _) => Ok(()),
            (true, true) => self.write_conf(),
            (true, false) => self.configure(),
        };
        if written.is_err() {
            *self.members.settings.lock() = before;
        }
        // A server that is down reads the files when it starts.
        let _ = self.postmaster.signal_reload();
        written
    }

    /// Raises `wal_keep_size` to `megabytes`, or restores the usual value if `megabytes` is 0. If this function fails,
    /// call it again.
    pub(crate) async fn set_kept_wal_mb(&self, megabytes: u64) -> Result<(), Error> {
        let kept = &self.members.kept_wal_mb;
        if kept.load(Ordering::SeqCst) == megabytes {
            return Ok(());
        }
        let _files = self.lock().await;
        let before = kept.swap(megabytes, Ordering::SeqCst);
        if self.installation.has_data() {
            self.write_conf().inspect_err(|_| kept.store(before, Ordering::SeqCst))?;
        }
        // A server that is down reads the file when it starts.
        let _ = self.postmaster.signal_reload();
        info!(megabytes, "changed how much WAL is kept for the archive");
        Ok(())
    }

    /// Blocks writes to the generated files until the guard is dropped.
    pub(crate) async fn lock(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.hba.update_lock.lock().await
    }

    /// Installs new certificate files, and has PostgreSQL reload them.
    pub async fn reload_tls(&self) -> Result<(), Error> {
        // Hold the lock, so that no other task overwrites the new certificate files with the previous ones.
        let _guard = self.hba.update_lock.lock().await;
        if !self.installation.has_data() {
            return Ok(());
        }
        self.install_tls()?;
        sqlx::query("SELECT pg_reload_conf()").execute(&self.server).await?;
        Ok(())
    }

    /// Updates the settings for change streams. This function does not restart PostgreSQL, so the settings may show as
    /// pending a restart. If this function fails, call it again.
    pub(crate) async fn set_has_streams(&self, has_streams: bool) -> Result<(), Error> {
        if self.tuning.has_streams() == has_streams {
            return Ok(());
        }
        let _files = self.lock().await;
        let (logical, path) =
            (&self.tuning.logical, self.installation.settings().state_dir.join(STREAMS_FILE));
        let was_wanted = self.tuning.wants_logical_wal();
        if has_streams {
            disk::write_durably(&path, b"")?;
        } else if path.exists() {
            fs::remove_file(&path)?;
        }
        logical.has_streams.store(has_streams, Ordering::SeqCst);
        let is_wanted = self.tuning.wants_logical_wal();
        if is_wanted == was_wanted {
            return Ok(());
        }
        if self.installation.has_data()
            && let Err(error) = self.write_conf()
        {
            logical.has_streams.store(!has_streams, Ordering::SeqCst);
            return Err(error);
        }
        // A server that is down reads the file when it starts.
        let _ = self.postmaster.signal_reload();
        logical.reloads.fetch_add(1, Ordering::SeqCst);
        info!(is_wanted, "the wanted wal_level has changed; it takes effect when PostgreSQL next starts");
        Ok(())
    }
}
