//! Finds and signals the processes of one PostgreSQL instance.
//!
//! A process belongs to the instance if it is named `postgres` and its working directory is the data directory. This
//! rule also finds the children of a dead postmaster. It does not rely on the pid in `postmaster.pid`, which may have
//! been reused.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Gid, Pid, PidfdFlags, Signal, Uid, geteuid, pidfd_open, pidfd_send_signal};
use rustix::thread::{set_thread_res_gid, set_thread_res_uid};

use super::{KILL_BEFORE, QUIT_BEFORE, now};

const POLL: Duration = Duration::from_millis(5);
/// How long `kill_postgres` waits for the processes to exit. Only a process that is blocked on a stalled disk survives
/// SIGKILL for this long.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends SIGQUIT to every process of the instance, and after 300 ms sends SIGKILL to any that remain. Returns when all
/// processes have exited.
pub async fn kill_postgres(data_dir: &Path) -> io::Result<()> {
    let data_dir = data_dir.to_owned();
    tokio::task::spawn_blocking(move || {
        let began = now();
        let mut left = signal_all(&data_dir, Some(Signal::QUIT))?;
        while left > 0 {
            std::thread::sleep(POLL);
            let elapsed = now() - began;
            if elapsed > KILL_TIMEOUT {
                let why = format!("{left} PostgreSQL processes have survived SIGKILL; check the disk");
                return Err(io::Error::new(io::ErrorKind::TimedOut, why));
            }
            let signal = (elapsed >= QUIT_BEFORE - KILL_BEFORE).then_some(Signal::KILL);
            left = signal_all(&data_dir, signal)?;
        }
        Ok(())
    })
    .await?
}

/// Whether any process of the instance is left. Reads all of `/proc`.
pub fn is_postgres_alive(data_dir: &Path) -> io::Result<bool> {
    Ok(signal_all(data_dir, None)? > 0)
}

/// Signals every process of the instance, and returns how many there are. If one process cannot be signalled, the
/// others still get the signal.
pub(super) fn signal_all(data_dir: &Path, signal: Option<Signal>) -> io::Result<usize> {
    let data_dir = DataDir::of(data_dir)?;
    let (mut count, mut failure) = (0, None);
    for entry in fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let pid = name.to_str().and_then(|name| Pid::from_raw(name.parse().ok()?));
        let Some(pid) = pid.filter(|pid| belongs(*pid, &data_dir)) else {
            continue;
        };
        count += 1;
        match signal.map(|signal| send(pid, &data_dir, signal)) {
            None | Some(Ok(()) | Err(Errno::SRCH)) => {}
            Some(Err(error)) => failure = Some(error),
        }
    }
    failure.map_or(Ok(count), |error| Err(error.into()))
}

/// Sends the signal through a pidfd. The process is checked again after the pidfd has been opened, so that the signal
/// cannot reach an unrelated process that has reused the pid.
fn send(pid: Pid, data_dir: &DataDir, signal: Signal) -> Result<(), Errno> {
    let process = pidfd_open(pid, PidfdFlags::empty())?;
    match belongs(pid, data_dir) {
        true => pidfd_send_signal(&process, signal),
        false => Ok(()),
    }
}

/// Whether the process belongs to the instance. This is false for a zombie, because a zombie has no working directory.
fn belongs(pid: Pid, data_dir: &DataDir) -> bool {
    let process = Path::new("/proc").join(pid.as_raw_nonzero().to_string());
    let name = fs::read(process.join("comm")).unwrap_or_default();
    matches!(name.as_slice(), b"postgres\n" | b"postmaster\n")
        && working_directory(&process).is_ok_and(|cwd| data_dir.is_cwd_of(&process, &cwd))
}

/// A data directory, which may have been deleted while PostgreSQL was still running in it.
struct DataDir {
    /// Its device and inode.
    id: Option<(u64, u64)>,
    /// The path that `/proc` shows for the directory once it has been deleted.
    deleted: PathBuf,
}

impl DataDir {
    fn of(path: &Path) -> io::Result<DataDir> {
        let id = match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            found => Some(found.map(|found| (found.dev(), found.ino()))?),
        };
        let real = path.canonicalize().ok();
        let real = real.or_else(|| Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?)));
        let mut deleted = real.unwrap_or_default().into_os_string();
        deleted.push(" (deleted)");
        Ok(DataDir { id, deleted: deleted.into() })
    }

    fn is_cwd_of(&self, process: &Path, cwd: &Metadata) -> bool {
        self.id == Some((cwd.dev(), cwd.ino()))
            || (cwd.nlink() == 0 && fs::read_link(process.join("cwd")).is_ok_and(|link| link == self.deleted))
    }
}

fn working_directory(process: &Path) -> io::Result<Metadata> {
    let link = process.join("cwd");
    match fs::metadata(&link) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && geteuid().is_root() => {}
        found => return found,
    }
    // In most containers, root lacks CAP_SYS_PTRACE and may not follow another user's `cwd` link. Follow the link
    // from a thread that has switched to that user.
    let owner = fs::metadata(process)?;
    let as_owner = || {
        let (uid, gid) = (Uid::from_raw(owner.uid()), Gid::from_raw(owner.gid()));
        set_thread_res_gid(None, gid, None)?;
        set_thread_res_uid(None, uid, None)?;
        fs::metadata(&link)
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, as_owner)?;
        thread.join().unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
    })
}
