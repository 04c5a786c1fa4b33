//! What an instance needs as a member of a group with standbys: settings, certificates, HBA rules and a role.
//!
//! Members log in to each other with their agents' certificates. Private keys are kept outside the data directory,
//! which `pg_basebackup` and `pg_rewind` copy.

use std::path::{Path, PathBuf};
use std::{fs, io};

use sqlx::PgConnection;

use super::config::files::{quote_setting, read_pem};
use super::{Error, Instance, Mode, identifiers};

/// The role that members replicate as.
pub const REPLICATOR: &str = "ctl_replicator";
/// How the names of members' replication slots begin.
pub const SLOT_PREFIX: &str = "reeve__";

/// Shows that the agent created the work folder.
const MARKER: &str = "created-by-reeve-agent";
const SERVER_KEY: &str = "reeve_server.key";

/// Begins the part of `postgresql.conf` that only a member of a group with standbys has. Every release writes it.
const HEADING: &str = "# Replication within the group.\n";
/// A crashed backend stops the server, since recovering in place would show commits that no standby has.
const SHARED_SETTINGS: &str = "restart_after_crash = off\n\
    wal_keep_size = '1GB'\n\
    wal_retrieve_retry_interval = '100ms'\n\
    wal_receiver_status_interval = '1s'\n\
    wal_receiver_timeout = '5s'\n";
/// The feedback keeps the primary from removing catalog rows that a copied slot needs. A group's own value comes later
/// in the file, and takes precedence.
const SLOT_SYNC: &str = "sync_replication_slots = on\nhot_standby_feedback = on\n";

/// The functions are those that `pg_rewind` calls.
const GRANTS: &str = "GRANT CONNECT ON DATABASE postgres TO ctl_replicator; \
    GRANT EXECUTE ON FUNCTION pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean), \
    pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean) TO ctl_replicator";

/// The part of an instance's configuration that follows from its place in the group. Empty for a group's only member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberSettings {
    /// The other members.
    pub peers: Vec<String>,
    pub synchronous_standby_names: String,
    pub primary_conninfo: String,
    pub primary_slot_name: String,
    /// A standby copies its primary's failover slots.
    pub syncs_slots: bool,
}

impl Instance {
    /// Whether its group has other members.
    pub fn has_standbys(&self) -> bool {
        !self.inner.members.lock().peers.is_empty()
    }

    /// Whether the data directory holds an instance. Until it does, nothing may be written to it.
    pub fn has_data(&self) -> bool {
        self.inner.settings.data_dir.join("PG_VERSION").exists()
    }

    pub(crate) fn member_settings(&self) -> MemberSettings {
        self.inner.members.lock().clone()
    }

    /// Call once, when the agent starts. Rewrites every generated file, unless the data directory is incomplete.
    pub(crate) async fn assume(
        &self,
        settings: MemberSettings,
        mode: Mode,
        is_complete: bool,
    ) -> Result<(), Error> {
        *self.inner.members.lock() = settings;
        if mode != self.mode() {
            self.set_mode(mode).await?;
        }
        if is_complete && self.has_data() {
            self.configure()?;
            let _ = self.signal_reload();
        }
        Ok(())
    }

    /// Writes the files that change, and reloads PostgreSQL if it runs.
    pub(crate) async fn set_member_settings(&self, wanted: MemberSettings) -> Result<(), Error> {
        if self.member_settings() == wanted {
            return Ok(());
        }
        let _files = self.inner.hba_rules.update_lock.lock().await;
        let before = std::mem::replace(&mut *self.inner.members.lock(), wanted.clone());
        let written = match (self.has_data(), before.peers == wanted.peers) {
            (false, _) => Ok(()),
            (true, true) => self.write_conf(),
            (true, false) => self.configure(),
        };
        if written.is_err() {
            *self.inner.members.lock() = before;
        }
        // A server that is down reads the files when it starts.
        let _ = self.signal_reload();
        written
    }

    /// The lines of `pg_hba.conf` that let the other members in. `pg_ident.conf` lists them.
    pub fn replication_hba_lines(&self) -> String {
        let line = |database| format!("hostssl {database} {REPLICATOR} all cert map=members\n");
        match self.has_standbys() {
            true => line("replication") + &line("postgres"),
            false => String::new(),
        }
    }

    /// The common name in an agent's certificate is "agent NAME".
    pub(super) fn replication_ident_lines(&self) -> String {
        let line = |peer: &String| format!("members \"agent {peer}\" {REPLICATOR}\n");
        self.inner.members.lock().peers.iter().map(line).collect()
    }

    pub(super) fn replication_conf(&self) -> String {
        let settings = self.member_settings();
        if settings.peers.is_empty() {
            return String::new();
        }
        let values = [
            ("ssl_key_file", self.server_key_file()),
            ("synchronous_standby_names", settings.synchronous_standby_names),
            ("primary_conninfo", settings.primary_conninfo),
            ("primary_slot_name", settings.primary_slot_name),
        ];
        let lines = values.map(|(name, value)| format!("{name} = {}\n", quote_setting(&value)));
        let slot_sync = if settings.syncs_slots { SLOT_SYNC } else { "" };
        [HEADING, SHARED_SETTINGS, slot_sync, &lines.concat()].concat()
    }

    /// The value of `ssl_key_file`.
    pub(super) fn server_key_file(&self) -> String {
        match self.has_standbys() {
            true => self.work_folder().join(SERVER_KEY).display().to_string(),
            false => SERVER_KEY.to_owned(),
        }
    }

    /// Installs what `libpq` and the server need in the work folder, and removes the key from the data directory.
    pub(crate) fn install_member_tls(&self) -> Result<(), Error> {
        let (settings, folder) = (
            &self.inner.settings,
            self.make_work_folder("a group with standbys")?,
        );
        for (from, to) in [
            (&settings.tls.agent_cert, "client.crt"),
            (&settings.tls.agent_key, "client.key"),
            (&settings.tls.ca, "root.crt"),
            (&settings.tls.key, SERVER_KEY),
        ] {
            let (pem, path) = (read_pem(from)?, folder.join(to));
            if fs::read(&path).ok().as_ref() != Some(&pem) {
                self.inner.owner.file(&path, &pem)?;
            }
        }
        match fs::remove_file(settings.data_dir.join(SERVER_KEY)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// The data directory itself, if `postgres.data_dir` is a symbolic link.
    pub(crate) fn real_data_dir(&self) -> PathBuf {
        let named: PathBuf = self.inner.settings.data_dir.components().collect();
        match (fs::read_link(&named), named.parent()) {
            (Ok(target), Some(parent)) => parent.join(target).components().collect(),
            _ => named,
        }
    }

    /// Holds keys, and a clone until it is complete. It is next to the data directory so that a rename swaps the two.
    pub(crate) fn work_folder(&self) -> PathBuf {
        self.real_data_dir().with_added_extension("reeve")
    }

    /// Whether the work folder exists, and is the agent's own.
    pub(crate) fn has_work_folder(&self) -> bool {
        [MARKER, SERVER_KEY]
            .iter()
            .any(|name| self.work_folder().join(name).exists())
    }

    pub(crate) fn make_work_folder(&self, purpose: &str) -> Result<PathBuf, Error> {
        let folder = self.work_folder();
        if self.has_work_folder() {
            return Ok(folder);
        }
        let refuse = |why: String| {
            let message = format!("{purpose} needs the folder {}, {why}", folder.display());
            Error::retry("DATA_DIR", message)
        };
        if fs::read_dir(&folder).is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(refuse(
                "which holds files that the agent did not create; move them".to_owned(),
            ));
        }
        let made = self.inner.owner.folder(&folder, 0o700);
        made.and_then(|()| fs::write(folder.join(MARKER), ""))
            .map_err(|error| {
                refuse(format!(
                    "which cannot be created: {error}. Let the agent write to its parent directory"
                ))
            })?;
        Ok(folder)
    }

    /// Writes a file that PostgreSQL's user owns.
    pub(crate) fn write_owned(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.inner.owner.file(path, bytes)
    }

    /// Creates a folder that PostgreSQL's user owns.
    pub(crate) fn make_owned_folder(&self, path: &Path, mode: u32) -> io::Result<()> {
        self.inner.owner.folder(path, mode)
    }

    /// Blocks writes to the generated files until the guard is dropped.
    pub(crate) async fn lock_files(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.inner.hba_rules.update_lock.lock().await
    }
}

/// Whether a data directory was last configured for a group with standbys.
pub(crate) fn is_configured_for_standbys(data_dir: &Path) -> bool {
    let conf = fs::read(data_dir.join("postgresql.conf")).unwrap_or_default();
    String::from_utf8_lossy(&conf).contains(HEADING)
}

/// Creates the role unless it exists. It has no password, so only a certificate lets it in.
pub(crate) async fn create_replicator(session: &mut PgConnection) -> Result<(), Error> {
    let exists = sqlx::query_scalar("SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = $1)");
    if exists.bind(REPLICATOR).fetch_one(&mut *session).await? {
        return Ok(());
    }
    let script = format!(
        "CREATE ROLE {REPLICATOR} LOGIN REPLICATION NOSUPERUSER NOCREATEDB NOCREATEROLE NOBYPASSRLS; {GRANTS}"
    );
    sqlx::raw_sql(identifiers::ours(script)).execute(session).await?;
    Ok(())
}
