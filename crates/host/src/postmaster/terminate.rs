//! Terminates a backend by signal, without needing a connection to PostgreSQL.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, Signal, pidfd_getfd, pidfd_open, pidfd_send_signal};
use tracing::{Instrument, error};

use super::Postmaster;

/// How long the backend gets to send its client the termination message before the socket is closed.
const GRACE_PERIOD: Duration = Duration::from_millis(250);
/// How long to wait for the backend to exit by itself if its socket cannot be closed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How many of a backend's file descriptors are searched for the client's socket, which always has a low number.
const DESCRIPTORS_MAX: i32 = 64;

impl Postmaster {
    /// Sends SIGTERM, and shuts the socket down a moment later. The signal alone is not enough: a backend that is
    /// blocked sending an error to its client ignores the signal and keeps its locks.
    pub(crate) fn terminate(&self, pid: i32) -> io::Result<()> {
        let process = pidfd_open(Pid::from_raw(pid).ok_or(Errno::SRCH)?, PidfdFlags::empty())?;
        pidfd_send_signal(&process, Signal::TERM)?;
        let disconnect = async move {
            tokio::time::sleep(GRACE_PERIOD).await;
            // In a container, the default seccomp profile refuses `pidfd_getfd` even if the process has already
            // exited. So a failure of `cut` matters only if the process keeps running.
            if let Err(error) = cut(&process)
                && !exits_within(&process, EXIT_TIMEOUT).await
            {
                error!(pid, %error, "a session does not terminate, and its connection cannot be closed: stop its client");
            }
        };
        self.tasks.spawn_job(disconnect.in_current_span());
        Ok(())
    }
}

async fn exits_within(process: &OwnedFd, limit: Duration) -> bool {
    let exited = async {
        while pidfd_send_signal(process, Signal::TERM) != Err(Errno::SRCH) {
            tokio::time::sleep(GRACE_PERIOD).await;
        }
    };
    tokio::time::timeout(limit, exited).await.is_ok()
}

fn cut(process: &OwnedFd) -> io::Result<()> {
    for number in 0..DESCRIPTORS_MAX {
        let line = match pidfd_getfd(process, number, PidfdGetfdFlags::empty()) {
            Ok(any) => TcpStream::from(any),
            Err(Errno::BADF) => continue,
            Err(Errno::SRCH) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        // Look for a network socket. The backend may also have inherited a Unix socket to the system journal.
        if line.peer_addr().is_ok() {
            return line.shutdown(Shutdown::Both);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};

    use super::*;

    #[tokio::test]
    async fn only_a_process_that_outlives_the_signal_counts_as_stuck() {
        let mut command = Command::new("sh");
        command.args(["-c", "trap '' TERM; echo; read -r line"]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let process = pidfd_open(Pid::from_child(&child), PidfdFlags::empty()).unwrap();
        assert!(!exits_within(&process, GRACE_PERIOD).await);
        // `wait` closes the child's standard input.
        child.wait().unwrap();
        assert!(exits_within(&process, EXIT_TIMEOUT).await);
    }
}
