//! Checks this machine before a node or an agent is installed. The checks leave nothing behind.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener, ToSocketAddrs};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Context;
use reeve_bootstrap::tables::{merge, text};
use reeve_cli_core::failure::{Exit, Failure};
use rustix::fs::Access;
use toml::{Table, toml};

use crate::invite::NewAgent;
use crate::join::write_readable;
use crate::layout::Layout;

/// The addresses that the host's name resolves to on this machine.
pub(crate) fn resolve(host: &str) -> Result<Vec<IpAddr>, Failure> {
    let found = (host, 0u16).to_socket_addrs().map_err(|error| {
        Failure::usage(format!("the name {host} cannot be resolved"), error.to_string())
            .fix("give --host the name or IP address at which other machines reach this one")
    })?;
    Ok(found.map(|address| address.ip()).collect())
}

/// Checks that a service can listen on the address. `flag` is the command-line flag that the error suggests for
/// choosing another port.
pub(crate) fn port(address: SocketAddr, flag: &str) -> Result<(), Failure> {
    let Err(error) = TcpListener::bind(address) else {
        return Ok(());
    };
    Err(match error.kind() {
        ErrorKind::AddrInUse => {
            Failure::new(Exit::Conflict, format!("another program listens on port {}", address.port()), "")
                .fix(format!("stop that program, or choose another port with {flag}"))
        }
        ErrorKind::AddrNotAvailable => {
            Failure::usage(format!("{} is not an address of this machine", address.ip()), "")
                .fix("correct --host; if the machine is behind NAT, add --bind 0.0.0.0")
        }
        _ => Failure::error(format!("cannot listen on {address}"), error.to_string())
            .fix(format!("choose another port with {flag}")),
    })
}

pub(crate) fn systemd() -> Result<(), Failure> {
    match Path::new("/run/systemd/system").is_dir() {
        true => Ok(()),
        false => {
            Err(Failure::error("systemd is not running", "it is needed to start the node and the agent")
                .fix("add --dir DIR to run them without systemd"))
        }
    }
}

/// The path itself if it exists, or else the nearest folder above it that exists.
pub(crate) fn nearest_existing(path: &Path) -> &Path {
    path.ancestors().find(|above| above.exists()).unwrap_or(path)
}

/// Checks that the current thread's user can create files in the folder, or can create the folder.
pub(crate) fn writable(folder: &Path) -> Result<(), Failure> {
    let existing = nearest_existing(folder);
    let what = format!("cannot write to {}", existing.display());
    if !existing.is_dir() {
        return Err(Failure::error(what, "it is not a folder"));
    }
    let access = rustix::fs::access(existing, Access::WRITE_OK | Access::EXEC_OK);
    access.map_err(|error| Failure::error(what, error.to_string()))
}

/// Checks that other users can enter every folder above `path`. This matters because an agent that runs as root starts
/// PostgreSQL as another user.
pub(crate) fn reachable(path: &Path) -> Result<(), Failure> {
    let is_closed =
        |above: &&Path| above.metadata().is_ok_and(|found| found.is_dir() && found.mode() & 0o001 == 0);
    match path.ancestors().skip(1).find(is_closed) {
        Some(closed) => {
            let why = format!("other users cannot enter {}", closed.display());
            Err(Failure::usage(format!("the services cannot reach {}", path.display()), why)
                .fix("choose another folder"))
        }
        None => Ok(()),
    }
}

/// Checks PostgreSQL and pgBackRest, or the external server and its account. `flags` are those of `reeve-agent check`.
pub(crate) fn agent(layout: &Layout, agent: &NewAgent, node: String, flags: &[&str]) -> Result<(), Failure> {
    let mut settings = agent.settings(vec![node]);
    merge(&mut settings, &layout.paths());
    let server_ca = agent.external.as_ref().map(|server| server.ca_pem.as_str());
    match agent_objection(layout, settings, server_ca, flags)? {
        Some(why) => Err(Failure::error("the agent cannot run on this machine", why)),
        None => Ok(()),
    }
}

/// Runs `reeve-agent check` as the agent's user, with a temporary configuration. Returns its error, if it fails.
pub(crate) fn agent_objection(
    layout: &Layout,
    mut settings: Table,
    server_ca: Option<&str>,
    flags: &[&str],
) -> Result<Option<String>, Failure> {
    let program = layout.program()?;
    let output = layout.as_owner(|| {
        let folder = tempfile::tempdir().context("cannot create a temporary folder")?;
        let (config, ca_file) = (folder.path().join("agent.toml"), folder.path().join("server-ca.crt"));
        // The check of an external server writes a file to the data folder.
        settings.insert("data_dir".to_owned(), text(folder.path()));
        if let Some(pem) = server_ca {
            write_readable(&ca_file, pem)?;
            let paths = toml! {
                [external]
                ca_file = (text(&ca_file))
            };
            merge(&mut settings, &paths);
        }
        write_readable(&config, &toml::to_string(&settings).context("serializing the agent's settings")?)?;
        let mut command = Command::new(&program);
        command.arg("--config").arg(&config).arg("check").args(flags);
        let output = command.current_dir("/").env_remove("RUST_BACKTRACE").stdin(Stdio::null()).output();
        Ok(output.with_context(|| format!("cannot run {}", program.display()))?)
    })?;
    let why = String::from_utf8_lossy(&output.stderr);
    Ok((!output.status.success()).then(|| why.trim().trim_start_matches("Error: ").to_owned()))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_error_for_a_port_in_use_names_the_flag_that_sets_the_port() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let failure = port(listener.local_addr().unwrap(), "--postgres-port").unwrap_err();
        assert_eq!(failure.exit, Exit::Conflict);
        assert!(failure.fix.contains("--postgres-port"), "{failure}");
    }

    #[test]
    fn access_to_a_missing_folder_depends_on_its_parent_folders() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("file"), "").unwrap();
        assert!(writable(&dir.path().join("new/store")).is_ok());
        assert_eq!(writable(&dir.path().join("file/store")).unwrap_err().why, "it is not a folder");
        fs::set_permissions(dir.path(), Permissions::from_mode(0o700)).unwrap();
        assert!(reachable(&dir.path().join("store")).unwrap_err().why.contains("cannot enter"));
    }
}
