//! Generates `postgresql.conf` and `pg_ident.conf`, and installs the TLS files.

pub(crate) mod archive_command;
pub(crate) mod conf;

use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use reeve_database::roles::DUMP_ROLE;
use reeve_database::{Error, Server};
use tracing::{info, warn};

use self::archive_command::archive_settings;
use self::conf::{Conf, STATISTICS};
use crate::audit_log::{self, Auditing};
use crate::disk;
use crate::hba::rules::{HbaRules, IN_FORCE_MAX, POLL_INTERVAL};
use crate::installation::work_folder::SERVER_KEY;
use crate::installation::{Installation, has_library, listen, quote_setting, read_pem};
use crate::members::{MemberSettings, Members};
use crate::postmaster::Postmaster;
use crate::tuning::Tuning;
use crate::tuning::logical::STREAMS_FILE;

const SUPERUSER: &str = "ctl_agent";
const SERVER_CERT: &str = "reeve_server.crt";
/// How often the agent looks for a renewal of a taken-over server's own certificate.
const RENEWAL_CHECK_EVERY: Duration = Duration::from_secs(60);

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
        self.installation.read_layer()?;
        self.installation.save_agent_values()?;
        self.installation.drop_former_auto_conf()?;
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
        let install = |to: &str, pem: &[u8]| -> Result<(), Error> {
            Ok(self.installation.owner.file(&settings.data_dir.join(to), pem)?)
        };
        let mut roots = read_pem(&settings.tls.ca)?;
        if let Some(layer) = self.installation.layer().filter(|layer| !layer.client_ca.is_empty()) {
            roots.push(b'\n');
            roots.extend_from_slice(&layer.client_ca);
        }
        install("reeve_root.crt", &roots)?;
        if let Some(kept) = self.members.kept_certificate() {
            let pair = self.installation.choose_certificate(kept)?;
            install(SERVER_CERT, pair.chain.as_bytes())?;
            return install(SERVER_KEY, pair.key.as_bytes());
        }
        install(SERVER_CERT, &read_pem(&settings.tls.cert)?)?;
        match self.members.has_standbys() {
            true => self.members.install_member_tls(),
            false => install(SERVER_KEY, &read_pem(&settings.tls.key)?),
        }
    }

    /// The text of pg_ident.conf. It lists the OS users that may connect over the socket as the superuser or as the
    /// dump role, and the agents that may replicate. A taken-over server's former maps follow.
    pub(crate) fn idents(&self) -> Result<String, Error> {
        let line = |user: &String| format!("ctl {user} {SUPERUSER}\nctl {user} {DUMP_ROLE}\n");
        let users: String = self.installation.owner.peers()?.iter().map(line).collect();
        let former = self.installation.layer().map(|layer| layer.ident.clone()).unwrap_or_default();
        Ok(users + &self.members.replication_ident_lines() + &former)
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
        // Of these, a taken-over server inherits only the libraries that sessions preload.
        let value =
            |name: &str, usual: &str| self.installation.inherited(name).unwrap_or_else(|| usual.to_owned());
        wanted.extend(SHOWN.map(|(name, usual)| (name, value(name, usual))));
        wanted
    }

    /// The text of postgresql.conf.
    fn conf(&self) -> String {
        let (settings, layer) = (&self.installation.settings, self.installation.layer());
        let mut managed = self.members.replication_conf() + &self.members.kept_wal_conf();
        for (name, value) in archive_settings(&self.installation) {
            managed += &format!("{name} = {}\n", quote_setting(&value));
        }
        managed += &audit_log::settings::conf();
        let mut tuned = self.tuning.tuned_values();
        let usual = has_library(&self.installation.bin_dir, STATISTICS).then(|| STATISTICS.to_owned());
        let libraries = tuned.remove("shared_preload_libraries").or(usual);
        let conf = Conf {
            listen: &settings.listen,
            port: settings.port,
            socket_dir: &settings.socket_dir,
            max_connections: self.installation.max_connections(),
            layer: layer.as_deref(),
            has_standbys: self.members.has_standbys(),
            managed,
            libraries: self.auditing.libraries(&libraries.unwrap_or_default()),
            tuned,
        };
        conf.render()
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
        let is_only_conf =
            before.peers == wanted.peers && before.keeps_certificate == wanted.keeps_certificate;
        let written = match (self.installation.has_data(), is_only_conf) {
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

    /// Installs the renewals of a taken-over server's own certificate.
    pub(crate) async fn follow_kept_certificate(self: Arc<ConfigFiles>) {
        loop {
            tokio::time::sleep(RENEWAL_CHECK_EVERY).await;
            if let Err(error) = self.install_renewal().await {
                warn!(%error, "cannot check the server's certificate for a renewal");
            }
        }
    }

    async fn install_renewal(&self) -> Result<(), Error> {
        let _files = self.lock().await;
        let Some(kept) = self.members.kept_certificate().filter(|_| self.installation.has_data()) else {
            return Ok(());
        };
        let pair = self.installation.choose_certificate(kept)?;
        let has = |name: &str, pem: &str| {
            fs::read_to_string(self.installation.settings.data_dir.join(name)).is_ok_and(|text| text == pem)
        };
        if !has(SERVER_CERT, &pair.chain) || !has(SERVER_KEY, &pair.key) {
            self.install_tls()?;
            // A server that is down reads the files when it starts.
            let _ = self.postmaster.signal_reload();
            info!("installed the renewal of the server's certificate");
        }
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
