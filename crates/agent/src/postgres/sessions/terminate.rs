//! Terminates a backend by signal, without needing a connection to PostgreSQL.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, Signal, pidfd_getfd, pidfd_open, pidfd_send_signal};
use tracing::{Instrument, error};

/// Time for the backend to send its client the reason.
const FAREWELL: Duration = Duration::from_millis(250);
/// The client's socket is among a backend's first file descriptors.
const DESCRIPTORS_MAX: i32 = 64;

/// Sends SIGTERM, and shuts the socket down a moment later. A backend that is writing an error to a client that does
/// not read ignores the signal and keeps its locks.
pub(crate) fn end(pid: i32) -> io::Result<()> {
    let process = pidfd_open(Pid::from_raw(pid).ok_or(Errno::SRCH)?, PidfdFlags::empty())?;
    pidfd_send_signal(&process, Signal::TERM)?;
    let disconnect = async move {
        tokio::time::sleep(FAREWELL).await;
        if let Err(error) = cut(&process) {
            error!(pid, %error, "a session does not terminate, and its connection cannot be closed: stop its client");
        }
    };
    tokio::spawn(disconnect.in_current_span());
    Ok(())
}

fn cut(process: &OwnedFd) -> io::Result<()> {
    for number in 0..DESCRIPTORS_MAX {
        let line = match pidfd_getfd(process, number, PidfdGetfdFlags::empty()) {
            Ok(any) => TcpStream::from(any),
            Err(Errno::BADF) => continue,
            Err(Errno::SRCH) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        // The backend may also have inherited a socket to the system journal, which is not a network socket.
        if line.peer_addr().is_ok() {
            return line.shutdown(Shutdown::Both);
        }
    }
    Ok(())
}
