//! Exits the process after an error that makes it unsafe to continue.

use std::io;
use std::sync::Arc;

use reeve_storage::files;

/// Whether this node may start again as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExitKind {
    /// It would say the same again.
    ForGood,
    /// What it lacked may be there by then.
    ForNow,
}

impl ExitKind {
    /// The exit code; docs/reference/hosts.md says after which the service manager restarts the node.
    fn status(self) -> i32 {
        match self {
            ExitKind::ForGood => 70,
            ExitKind::ForNow => 75,
        }
    }
}

/// Ends the process when going on would lie.
#[derive(Clone)]
pub struct Fatal(Arc<ExitHook>);

/// Hears how it ends, and why.
type ExitHook = dyn Fn(ExitKind, &str) + Send + Sync;

impl Fatal {
    /// What to do; the process must not go on afterwards.
    pub fn new(end: impl Fn(&str) + Send + Sync + 'static) -> Fatal {
        Fatal(Arc::new(move |_, why| end(why)))
    }

    /// Logs why and exits: with status 70, or with 75 when it may start again.
    #[allow(
        clippy::disallowed_methods,
        reason = "what would run on the way out could acknowledge what is not durable"
    )]
    pub fn exit() -> Fatal {
        Fatal(Arc::new(|end, why| {
            tracing::error!(why, "this node cannot go on");
            std::process::exit(end.status());
        }))
    }

    /// Says why.
    pub fn raise(&self, why: &str) {
        (self.0)(ExitKind::ForGood, why);
    }

    /// Says what the disk did not do. Where only room or a file handle was lacking the node may start again: it has a
    /// ballast to give up, and none of its old handles.
    pub fn raise_for(&self, what: &str, error: &io::Error) {
        let end = match files::is_wanting(error) {
            true => ExitKind::ForNow,
            false => ExitKind::ForGood,
        };
        (self.0)(end, &format!("{what}: {error}"));
    }
}

impl std::fmt::Debug for Fatal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Fatal")
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn a_node_may_start_again_when_it_only_lacked_room_or_a_file_handle() {
        let messages = Arc::new(Mutex::new(Vec::new()));
        let captured = messages.clone();
        let fatal = Fatal(Arc::new(move |end, _| captured.lock().push(end.status())));
        fatal.raise("it strayed");
        fatal.raise_for("a flush", &io::Error::from_raw_os_error(5));
        fatal.raise_for("a flush", &io::Error::from(io::ErrorKind::StorageFull));
        let no_handle = io::Error::from(Errno::MFILE);
        fatal.raise_for("another file", &no_handle);
        fatal.raise_for("the log's writer", &io::Error::other(no_handle.to_string()));
        assert_eq!(*messages.lock(), [70, 70, 75, 75, 75]);
    }
}
