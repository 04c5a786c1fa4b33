//! Converts each error of `tenant import --follow` into a message and an exit code.

use reeve_cli_core::failure::{Exit, Failure};
use reeve_database::online::slot;
use reeve_domain::text::bytes;

use super::{FollowError, UrlError};

impl From<UrlError> for Failure {
    fn from(error: UrlError) -> Failure {
        Failure::usage("--from cannot be used", error.why).fix(error.fix)
    }
}

impl From<FollowError> for Failure {
    fn from(error: FollowError) -> Failure {
        let message = error.to_string();
        let unmet = |why: String| Failure::new(Exit::Conflict, "the source cannot be followed", why);
        match error {
            FollowError::Url(error) => error.into(),
            FollowError::NoDatabase => Failure::new(Exit::NotFound, message, "").fix("check the database in --from"),
            FollowError::GoingBack => Failure::new(Exit::Conflict, message, "").fix("wait until it has ended"),
            FollowError::Connect { why, has_password: false, .. } => Failure::error(message, why)
                .fix("check the URL; if the server needs a password, put it in PGPASSWORD or ~/.pgpass"),
            FollowError::Connect { why, .. }
            | FollowError::Statement(why)
            | FollowError::Undoing { reason: why, .. } => Failure::error(message, why),
            FollowError::Pooler => unmet(message).fix("give the host and port of PostgreSQL itself"),
            FollowError::Closed { reopening } => unmet(message).fix(format!(
                "if `reeve tenant get` shows the earlier import's tenant as active, that tenant has the current data, so leave the \
                 source closed. If that import was undone, repeat its command. If no tenant has the data, \
                 connect to another database on that server and run: {reopening}"
            )),
            FollowError::SourceTooOld { .. } => unmet(message).fix("import it without --follow"),
            FollowError::StillRunning { application_name } => {
                let why = format!("the other import still has sessions on the source, \
                     under the application name {application_name}");
                Failure::new(Exit::Conflict, message, why)
                    .fix("stop the other import; if its machine has failed, its sessions end within three minutes")
            }
            FollowError::Database(_) | FollowError::Stalled(_) => Failure::error(message, ""),
            FollowError::Locked { attempts } => {
                let why = format!("a table was locked just as the copy began, {attempts} times in a row");
                Failure::error(message, why).fix("pause the job that truncates or locks the table")
            }
            FollowError::RetainedWal(retained) => {
                let what = format!(
                    "{}: the source kept {} of WAL for the import, which is more than --max-retained-wal; raise the limit if \
                     the source's disk has enough space, or import when the source has fewer writes",
                    slot::GAP,
                    bytes(retained)
                );
                Failure::error(what, "")
            }
            FollowError::Listen(error) => Failure::error(message, error.to_string()),
            FollowError::AgentLost => Failure::error(message, "").fix("run the command again"),
            FollowError::PauseTooLong => {
                Failure::error("PAUSE_TOO_LONG: the tenant was not active within --max-pause", "")
            }
            FollowError::Caller(error) => match error.downcast::<Failure>() {
                Ok(failure) => *failure,
                Err(_) => Failure::error(message, ""),
            },
        }
    }
}
