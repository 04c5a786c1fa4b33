//! Point-in-time recovery: drives pgBackRest to archive base backups and WAL, and recovers them on a scratch server.
//!
//! ```text
//! primary:  archive_command ─► repository ◄─ base backups      listing ─► continuity ─► report to the registry
//! restore:  base backup + WAL ─► scratch server ─► an ordinary backup of one tenant
//! past:     base backup + WAL ─► scratch server ─► read-only sessions in one tenant's database
//! recover:  base backup + WAL ─► scratch server ─► this host's own server
//! ```

mod archiver;
mod backlog;
mod bases;
mod clock;
mod config;
mod continuity;
mod copy;
mod databases;
mod keep;
mod listing;
mod past;
mod pgbackrest;
mod programs;
mod recover;
mod replace;
pub(crate) mod reverted;
mod scratch;
mod server;
pub(crate) mod shutdown;
mod store_check;
mod tablespaces;
mod verify;
mod wal;
mod writer;

pub use self::past::Past;
pub use self::pgbackrest::check_program as check_pgbackrest;
pub use self::programs::check_programs;
pub use self::shutdown::check_archived;
pub(crate) use self::wal::stop_archiving;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use reeve_client::grpc::Api;
use reeve_database::Error;

use crate::handle::Host;

/// The error code for a damaged base backup.
const BASE_DAMAGED: &str = "BASE_BACKUP_DAMAGED";

/// A handle to the archiving tasks and the scratch server. Cheap to clone.
#[derive(Clone)]
pub struct Pitr {
    host: Host,
    api: Api,
    scratch: Arc<tokio::sync::Mutex<scratch::Slot>>,
    /// Notified again and again while a step waits for the scratch server.
    scratch_wanted: Arc<tokio::sync::Notify>,
    /// Held while a tenant's past is open, so that a second past waits instead of ending the first.
    past: Arc<tokio::sync::Mutex<()>>,
    /// Set when a recovery fails. The last listing of the archive may then be wrong, so the archive is listed again.
    is_listing_due: Arc<AtomicBool>,
    /// Whether the last attempt to archive or to list has failed.
    is_failing: Arc<AtomicBool>,
    /// Whether the agent has begun to shut down.
    is_stopping: Arc<AtomicBool>,
    archive: Arc<parking_lot::Mutex<keep::Archive>>,
    arrivals: Arc<parking_lot::Mutex<server::Arrivals>>,
}

impl Pitr {
    /// Starts the tasks, which run as long as the agent does.
    pub fn start(host: Host, api: Api) -> Pitr {
        let pitr = Pitr {
            host,
            api,
            scratch: Arc::default(),
            scratch_wanted: Arc::default(),
            past: Arc::default(),
            is_listing_due: Arc::default(),
            is_failing: Arc::default(),
            is_stopping: Arc::default(),
            archive: Arc::default(),
            arrivals: Arc::default(),
        };
        let tasks = pitr.host.tasks();
        tasks.spawn("WAL archiver", archiver::run(pitr.clone()));
        tasks.spawn("WAL backlog", backlog::watch(pitr.clone()));
        tasks.spawn("scratch cleanup", scratch::clean_up(pitr.host.clone(), pitr.scratch.clone()));
        pitr
    }
}

fn archive_error(why: impl ToString) -> Error {
    Error::retry("WAL_ARCHIVE", why)
}

fn unsupported(why: impl ToString) -> Error {
    Error::permanent("PITR_UNSUPPORTED", why)
}
