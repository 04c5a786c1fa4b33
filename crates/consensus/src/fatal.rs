//! Exits the process after an error that makes it unsafe to continue.

use std::io;
use std::sync::Arc;

use reeve_storage::files;

/// Whether restarting the node can help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExitKind {
    /// A restart would fail with the same error.
    Permanent,
    /// Disk space or file descriptors ran out, and may be available again after a restart.
    Temporary,
}

impl ExitKind {
    /// The exit code. docs/reference/hosts.md lists the codes after which the service manager restarts the node.
    fn status(self) -> i32 {
        match self {
            ExitKind::Permanent => 70,
            ExitKind::Temporary => 75,
        }
    }
}

/// Ends the process when it is unsafe to continue.
#[derive(Clone)]
pub struct Fatal(Arc<ExitHook>);

/// Receives the kind of exit and the reason.
type ExitHook = dyn Fn(ExitKind, &str) + Send + Sync;

impl Fatal {
    /// Creates a handler that calls `end` with the reason for a fatal error. The process must not continue afterwards.
    pub fn new(end: impl Fn(&str) + Send + Sync + 'static) -> Fatal {
        Fatal(Arc::new(move |_, why| end(why)))
    }

    /// Creates a handler that logs the reason and exits with status 70, or with 75 if a restart can help.
    #[allow(
        clippy::disallowed_methods,
        reason = "an orderly shutdown could acknowledge entries that are not durable"
    )]
    pub fn exit() -> Fatal {
        Fatal(Arc::new(|end, why| {
            tracing::error!(why, "this node cannot go on");
            std::process::exit(end.status());
        }))
    }

    /// Reports an error that a restart cannot fix.
    pub fn raise(&self, why: &str) {
        (self.0)(ExitKind::Permanent, why);
    }

    /// Reports a failed disk operation. If disk space or file descriptors ran out, the exit status asks for a restart.
    /// A restart closes all open files, and lets the node free space by deleting its ballast (a file that only
    /// reserves space).
    pub fn raise_for(&self, what: &str, error: &io::Error) {
        let end = match files::is_wanting(error) {
            true => ExitKind::Temporary,
            false => ExitKind::Permanent,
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
    fn a_restart_is_allowed_after_running_out_of_space_or_file_descriptors() {
        let messages = Arc::new(Mutex::new(Vec::new()));
        let captured = messages.clone();
        let fatal = Fatal(Arc::new(move |end, _| captured.lock().push(end.status())));
        fatal.raise("the state diverged");
        fatal.raise_for("a flush", &io::Error::from_raw_os_error(5));
        fatal.raise_for("a flush", &io::Error::from(io::ErrorKind::StorageFull));
        let no_handle = io::Error::from(Errno::MFILE);
        fatal.raise_for("another file", &no_handle);
        fatal.raise_for("the log's writer", &io::Error::other(no_handle.to_string()));
        assert_eq!(*messages.lock(), [70, 70, 75, 75, 75]);
    }
}
