//! The agent that runs the taken-over server: where its files are, and how it is started and stopped.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use reeve_cli_core::failure::Failure;
use toml::{Table, Value};

use super::POLL;
use super::files::{rename_if_exists, set_aside};
use super::journal::Journal;
use super::units::{AGENT, SHUTDOWN};
use crate::join::{get, read_if_exists};
use crate::layout::{Layout, Service};
use crate::process::{Detached, systemctl, unit_property};

/// The extension that the files of a converted group's agent get.
const EXTERNAL: &str = "external";
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Agent {
    pub(super) layout: Layout,
    /// The folder of `--dir`. `None` if systemd runs the agent.
    dir: Option<PathBuf>,
}

impl Agent {
    pub(crate) fn new(layout: Layout, dir: Option<PathBuf>) -> Agent {
        Agent { layout, dir }
    }

    /// The agent of `reeve host join`.
    pub(super) fn in_dir(dir: Option<&Path>) -> Result<Agent, Failure> {
        let dir = dir.map(std::path::absolute).transpose().map_err(anyhow::Error::from)?;
        let layout = match &dir {
            Some(dir) => Layout::in_folder(Service::Agent, dir.clone()),
            None => Layout::system(Service::Agent)?,
        };
        Ok(Agent { layout, dir })
    }

    /// Uses the folders that an earlier run chose. With `--dir`, those of `reeve setup` and `reeve host join` differ.
    pub(super) fn follow(&mut self, journal: &Journal) {
        if self.dir.is_some() {
            self.layout = Layout::in_folder(Service::Agent, journal.agent_dir.clone());
        }
        self.layout.postgres_dir = Some(journal.server.data_dir.clone());
    }

    /// The folder that holds the journal.
    pub(super) fn folder(&self) -> &Path {
        self.dir.as_deref().or(self.layout.config.parent()).unwrap_or(Path::new("/"))
    }

    pub(super) fn has_unit(&self) -> bool {
        self.dir.is_none()
    }

    pub(crate) fn config(&self) -> Result<Option<Table>, Failure> {
        let file = &self.layout.config;
        let config = read_if_exists(file)?.map(|text| toml::from_str::<Table>(&text)).transpose();
        Ok(config.with_context(|| format!("cannot read {}", file.display()))?)
    }

    /// The configuration, if it is that of an external server's agent.
    pub(crate) fn external_config(&self) -> Result<Option<Table>, Failure> {
        Ok(self.config()?.filter(is_external))
    }

    pub(super) fn own_config(&self) -> Result<Option<Table>, Failure> {
        Ok(self.config()?.filter(|config| !is_external(config)))
    }

    pub(super) fn has_joined(&self) -> Result<bool, Failure> {
        Ok(self.own_config()?.is_some() && self.data_dir().join("identity/agent.crt").exists())
    }

    fn data_dir(&self) -> PathBuf {
        self.layout.state_dir.join("agent")
    }

    fn detached(&self) -> Option<Detached<'_>> {
        self.dir.as_deref().map(|dir| Detached::new(&self.layout, dir))
    }

    /// Where to read the agent's log.
    pub(super) fn log(&self) -> String {
        self.detached()
            .map_or(format!("`journalctl -u {AGENT}`"), |process| process.log.display().to_string())
    }

    /// Runs `systemctl`, unless the agent runs without systemd.
    pub(super) fn control(&self, arguments: &[&str]) -> Result<(), Failure> {
        let failed = |why: String| Failure::error(format!("`systemctl {}` failed", arguments.join(" ")), why);
        if self.has_unit() { systemctl(arguments).map_err(failed) } else { Ok(()) }
    }

    /// Starts the agent unless it runs, and does not wait for it.
    pub(super) fn start(&self) -> Result<(), Failure> {
        match self.detached() {
            Some(process) => process.start(),
            None => self.control(&["start", "--no-block", AGENT]),
        }
    }

    /// Whether the agent has exited since its start.
    pub(super) fn has_failed(&self) -> bool {
        match self.detached() {
            Some(process) => !process.is_running(),
            None => unit_property(AGENT, "NRestarts").parse::<u32>().is_ok_and(|restarts| restarts > 1),
        }
    }

    /// Stops the agent, which stops its server. The shutdown unit must stop too: later, it would stop the server of
    /// the former manager.
    pub(super) fn stop(&self) -> Result<(), Failure> {
        let Some(process) = self.detached() else {
            return self.control(&["stop", AGENT, SHUTDOWN]);
        };
        process.terminate();
        while process.is_running() {
            std::thread::sleep(POLL);
        }
        Ok(())
    }

    /// Whether the agent reports that its server is up and that it is connected to the registry.
    pub(super) fn is_ready(&self) -> bool {
        let probe = || {
            let config = self.own_config().ok()??;
            let address: SocketAddr = get(&config, "http.listen")?.as_str()?.parse().ok()?;
            let mut stream = TcpStream::connect_timeout(&address, PROBE_TIMEOUT).ok()?;
            stream.set_read_timeout(Some(PROBE_TIMEOUT)).ok()?;
            stream.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").ok()?;
            let mut status = [0; 12];
            stream.read_exact(&mut status).ok()?;
            Some(status.ends_with(b" 200"))
        };
        probe() == Some(true)
    }

    /// Stops the converted group's agent on this machine, if there is one, and moves its files out of the way.
    pub(super) fn set_external_aside(&self) -> Result<(), Failure> {
        if self.external_config()?.is_none() {
            return Ok(());
        }
        // That package has usually been replaced, because it conflicts with the agent's.
        let _ = self.control(&["disable", "--now", Service::ExternalAgent.name()]);
        self.stop()?;
        self.layout.as_owner(|| Ok(set_aside(&self.data_dir(), EXTERNAL)?))?;
        Ok(set_aside(&self.layout.config, EXTERNAL)?)
    }

    /// Undoes [`Agent::set_external_aside`]. Returns whether there was such an agent.
    pub(super) fn restore_external(&self) -> Result<bool, Failure> {
        let restore = |path: &Path| rename_if_exists(&path.with_added_extension(EXTERNAL), path);
        self.layout.as_owner(|| Ok(restore(&self.data_dir())?))?;
        restore(&self.layout.config)?;
        Ok(self.layout.config.exists())
    }

    /// Disables the agent, and adds `suffix` to the names of its folder and its configuration.
    pub(super) fn retire(&self, suffix: &str) -> Result<(), Failure> {
        if self.own_config()?.is_none() {
            return Ok(());
        }
        self.control(&["disable", AGENT])?;
        // Their stop counts as failed if the last WAL was not archived. Otherwise there is nothing to reset.
        let _ = self.control(&["reset-failed", AGENT, SHUTDOWN]);
        self.layout.as_owner(|| Ok(set_aside(&self.data_dir(), suffix)?))?;
        Ok(set_aside(&self.layout.config, suffix)?)
    }
}

fn is_external(config: &Table) -> bool {
    get(config, "postgres.mode").and_then(Value::as_str) == Some("external")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_external_agents_files_are_kept_and_come_back_if_the_takeover_is_undone() {
        let dir = tempfile::tempdir().unwrap();
        let agent = Agent::in_dir(Some(dir.path())).unwrap();
        let join = |config: &str| {
            fs::create_dir_all(agent.data_dir().join("identity")).unwrap();
            fs::write(agent.data_dir().join("identity/agent.crt"), config).unwrap();
            fs::write(&agent.layout.config, config).unwrap();
        };
        let external = "[postgres]\nmode = 'external'";
        join(external);
        assert!(!agent.has_joined().unwrap());
        agent.set_external_aside().unwrap();
        join("name = 'db1'");
        agent.set_external_aside().unwrap();
        assert!(agent.has_joined().unwrap() && !agent.is_ready());
        for _ in 0..2 {
            agent.retire("given-back").unwrap();
            assert!(agent.restore_external().unwrap());
        }
        assert_eq!(fs::read_to_string(agent.data_dir().join("identity/agent.crt")).unwrap(), external);
        assert!(dir.path().join("agent.toml.given-back").exists());
    }
}
