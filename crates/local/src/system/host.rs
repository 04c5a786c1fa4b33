//! Finds the processes of one simulated database host: the agent, the guard process that enforces the primary's lease,
//! PostgreSQL and PostgreSQL's tools.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;

use super::os::ProcessIdentity;

/// The programs that belong to a host. Other programs, such as a user's shell or psql, are left alone even if they use
/// the host's folder.
const PROGRAMS: [&str; 5] = ["reeve-agent", "postgres", "initdb", "pg_basebackup", "pg_rewind"];
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Finds the processes that run one of `PROGRAMS` and use `dir`. A process uses `dir` if its working directory or one
/// of its arguments is a path in `dir`.
pub(crate) fn processes(dir: &Path) -> Vec<ProcessIdentity> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|pid| belongs_to(*pid, dir) == Some(true)).filter_map(ProcessIdentity::of).collect()
}

/// Pauses all of a host's processes with SIGSTOP, including processes that are forked while this function runs.
pub(crate) fn freeze(dir: &Path) -> Vec<ProcessIdentity> {
    let mut frozen = Vec::new();
    loop {
        let mut found = processes(dir);
        found.retain(|process| !frozen.contains(process));
        if found.is_empty() {
            return frozen;
        }
        found.iter().for_each(|process| process.signal(Signal::STOP));
        frozen.append(&mut found);
    }
}

pub(crate) fn thaw(dir: &Path) {
    processes(dir).iter().for_each(|process| process.signal(Signal::CONT));
}

/// Kills all of a host's processes. They are frozen first, so that no process can react to the death of another.
/// Returns false if a process survived.
pub(crate) fn kill(dir: &Path) -> bool {
    let frozen = freeze(dir);
    frozen.iter().for_each(|process| process.signal(Signal::KILL));
    frozen.iter().all(|process| process.wait_gone(KILL_TIMEOUT))
}

/// Finds the IPv4 socket that connects the local port `from` to the port `to`. Returns the socket's name as it appears
/// in `/proc/PID/fd`.
pub(crate) fn socket_name(from: u16, to: u16) -> Option<String> {
    let (from, to) = (format!(":{from:04X}"), format!(":{to:04X}"));
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    table.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let inode = fields.get(9).filter(|inode| **inode != "0")?;
        (fields.get(1)?.ends_with(&from) && fields.get(2)?.ends_with(&to))
            .then(|| format!("socket:[{inode}]"))
    })
}

/// Whether a process of the host has this socket open.
pub(crate) fn has_socket(dir: &Path, socket: &str) -> bool {
    processes(dir).iter().any(|process| {
        let files = fs::read_dir(format!("/proc/{}/fd", process.pid));
        let mut files = files.into_iter().flatten().flatten();
        files.any(|file| fs::read_link(file.path()).is_ok_and(|target| target == Path::new(socket)))
    })
}

/// Whether the process belongs to the host in `dir`. `None` if the process has exited or is owned by another user.
fn belongs_to(pid: i32, dir: &Path) -> Option<bool> {
    let program = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    let program = program.file_name()?.to_str()?;
    if !PROGRAMS.contains(&program.trim_end_matches(" (deleted)")) {
        return Some(false);
    }
    if fs::read_link(format!("/proc/{pid}/cwd")).ok()?.starts_with(dir) {
        return Some(true);
    }
    let command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let mut arguments = command.split(|byte| *byte == 0);
    Some(arguments.any(|argument| Path::new(OsStr::from_bytes(option_value(argument))).starts_with(dir)))
}

/// Returns `VALUE` for an argument of the form `--name=VALUE`. Returns any other argument unchanged.
fn option_value(argument: &[u8]) -> &[u8] {
    match argument.iter().position(|byte| *byte == b'=') {
        Some(at) if argument.starts_with(b"--") => &argument[at + 1..],
        _ => argument,
    }
}
