//! Sets up an instance as a member of a group with standbys: its settings, certificates, HBA rules and replication
//! role.
//!
//! Members log in to each other with their agents' certificates. Private keys are kept outside the data directory,
//! because `pg_basebackup` and `pg_rewind` copy that directory to other members.

pub(crate) mod heartbeats;
pub mod standbys;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, io};

use parking_lot::Mutex;
use reeve_database::roles::REPLICATOR;
use reeve_database::{Error, identifiers};
use reeve_domain::takeover::KeptCertificate;
use sqlx::PgConnection;

use crate::installation::work_folder::SERVER_KEY;
use crate::installation::{Installation, quote_setting, read_pem};

/// The name prefix of the members' replication slots.
pub const SLOT_PREFIX: &str = "reeve__";

/// The first line of the replication section in `postgresql.conf`. The section exists only in a group with standbys.
/// Every release writes this same line, and `is_configured_for_standbys` searches for it.
const HEADING: &str = "# Replication within the group.\n";
/// Settings for every member. With `restart_after_crash = off`, the server stops when a backend crashes. If the server
/// restarted by itself, clients could see commits that no standby has received.
const SHARED_SETTINGS: &str = "restart_after_crash = off\n\
    wal_keep_size = '1GB'\n\
    wal_retrieve_retry_interval = '100ms'\n\
    wal_receiver_status_interval = '1s'\n\
    wal_receiver_timeout = '5s'\n";
/// The start of the line that raises `wal_keep_size`. The number of megabytes is appended. The line comes after
/// `SHARED_SETTINGS` in the file, and so overrides the value there.
const KEPT_WAL: &str = "# For WAL that the archive lacks.\nwal_keep_size = ";
/// Settings for slot sync. `hot_standby_feedback` keeps the primary from removing catalog rows that a copied slot
/// needs. If the group's configuration sets `hot_standby_feedback` too, that line comes later in the file and takes
/// precedence.
const SLOT_SYNC: &str = "sync_replication_slots = on\nhot_standby_feedback = on\n";

/// The replication role's privileges, including the functions that `pg_rewind` calls.
const GRANTS: &str = "GRANT CONNECT ON DATABASE postgres TO ctl_replicator; \
    GRANT EXECUTE ON FUNCTION pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean), \
    pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean) TO ctl_replicator";

/// The settings that depend on an instance's role in its group. A group's only member has at most
/// `keeps_certificate`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberSettings {
    /// The other members.
    pub peers: Vec<String>,
    pub synchronous_standby_names: String,
    pub primary_conninfo: String,
    pub primary_slot_name: String,
    /// Whether this standby copies its primary's failover slots.
    pub syncs_slots: bool,
    /// Whether a taken-over server serves its own certificate. `peers` does not show that, because it lacks the standbys
    /// that are held back.
    pub keeps_certificate: bool,
}

/// The instance's role and peers in its group.
pub struct Members {
    installation: Arc<Installation>,
    pub(crate) settings: Mutex<MemberSettings>,
    needed_wal_mb: AtomicU64,
    /// How much WAL this member keeps. This may be less than `needed_wal_mb` if disk space is short.
    pub(crate) kept_wal_mb: AtomicU64,
}

impl Members {
    pub(crate) fn new(installation: Arc<Installation>) -> Members {
        // Start from the `wal_keep_size` in the file, so that a restart of the agent does not release the kept WAL.
        let conf = read_conf(&installation.settings.data_dir);
        let kept = conf.split_once(KEPT_WAL).and_then(|(_, rest)| rest.lines().next()?.parse().ok());
        Members {
            installation,
            settings: Mutex::default(),
            needed_wal_mb: kept.unwrap_or(0).into(),
            kept_wal_mb: kept.unwrap_or(0).into(),
        }
    }

    /// How much WAL a member must keep to cover everything that is not archived yet. 0 means that the usual
    /// `wal_keep_size` is enough.
    pub(crate) fn needed_wal_mb(&self) -> u64 {
        self.needed_wal_mb.load(Ordering::Relaxed)
    }

    pub(crate) fn set_needed_wal_mb(&self, needed: u64) {
        self.needed_wal_mb.store(needed, Ordering::Relaxed);
    }

    pub(crate) fn kept_wal_conf(&self) -> String {
        match self.kept_wal_mb.load(Ordering::SeqCst) {
            0 => String::new(),
            kept => format!("{KEPT_WAL}{kept}\n"),
        }
    }

    /// Whether the instance's group has other members.
    pub fn has_standbys(&self) -> bool {
        !self.settings.lock().peers.is_empty()
    }

    /// A taken-over server's own certificate, while the server serves it. With standbys, all members serve Reeve's.
    pub(crate) fn kept_certificate(&self) -> Option<&KeptCertificate> {
        let settings = self.settings.lock();
        self.installation
            .kept_certificate()
            .filter(|_| settings.keeps_certificate && settings.peers.is_empty())
    }

    pub fn current(&self) -> MemberSettings {
        self.settings.lock().clone()
    }

    /// The lines of `pg_hba.conf` that admit the other members. The members' names are listed in `pg_ident.conf`.
    pub(crate) fn replication_hba_lines(&self) -> String {
        let line = |database| format!("hostssl {database} {REPLICATOR} all cert map=members\n");
        match self.has_standbys() {
            true => line("replication") + &line("postgres"),
            false => String::new(),
        }
    }

    /// The lines of `pg_ident.conf` for the other members. The common name in an agent's certificate is "agent NAME".
    pub(crate) fn replication_ident_lines(&self) -> String {
        let line = |peer: &String| format!("members \"agent {peer}\" {REPLICATOR}\n");
        self.settings.lock().peers.iter().map(line).collect()
    }

    pub(crate) fn replication_conf(&self) -> String {
        let settings = self.current();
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
    pub(crate) fn server_key_file(&self) -> String {
        match self.has_standbys() {
            true => self.installation.work_folder().join(SERVER_KEY).display().to_string(),
            false => SERVER_KEY.to_owned(),
        }
    }

    /// Copies the certificates and keys for `libpq` and the server into the work folder. Removes the server's key from
    /// the data directory.
    pub(crate) fn install_member_tls(&self) -> Result<(), Error> {
        let (settings, folder) =
            (&self.installation.settings, self.installation.make_work_folder("a group with standbys")?);
        for (from, to) in [
            (&settings.tls.agent_cert, "client.crt"),
            (&settings.tls.agent_key, "client.key"),
            (&settings.tls.ca, "root.crt"),
            (&settings.tls.key, SERVER_KEY),
        ] {
            let (pem, path) = (read_pem(from)?, folder.join(to));
            if fs::read(&path).ok().as_ref() != Some(&pem) {
                self.installation.owner.file(&path, &pem)?;
            }
        }
        match fs::remove_file(settings.data_dir.join(SERVER_KEY)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }
}

/// Whether a data directory was last configured for a group with standbys.
pub(crate) fn is_configured_for_standbys(data_dir: &Path) -> bool {
    read_conf(data_dir).contains(HEADING)
}

fn read_conf(data_dir: &Path) -> String {
    let conf = fs::read(data_dir.join("postgresql.conf")).unwrap_or_default();
    String::from_utf8_lossy(&conf).into_owned()
}

/// Creates the replication role unless it exists. The role has no password, so it can log in only by certificate.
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
