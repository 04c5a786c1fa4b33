//! A node, two groups that Reeve runs and an external group, each with its own time zone.

mod recovery;
mod takeover;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use reeve_local::{free_ports, program};

use super::sequence::Account;
use super::server::Server;
use crate::fixture::service::{Detached, Service};
use crate::fixture::{from_script, repo, run, text, wait};
use crate::setup::User;

pub const EXTERNAL: &str = "external";
/// The settings of the first group, which a tenant that Reeve creates there gets from its server.
pub const FIRST_SETTINGS: [&str; 3] =
    ["timezone=Asia/Ho_Chi_Minh", "datestyle=ISO,YMD", "default_text_search_config=pg_catalog.french"];

pub struct Fleet<'a> {
    pub user: &'a User<'a>,
    /// The two groups that Reeve runs. A group is also a zone, so that a new tenant can be placed on it.
    pub groups: [String; 2],
    /// Whether these groups archive WAL. Debian 12's pgBackRest is too old for PostgreSQL 18.
    pub archives: bool,
    /// The agents by name, which is also their folder. They stop before the node and the external server do.
    agents: BTreeMap<String, Service>,
    /// The agent that has taken the external server over.
    taken_over: Option<Detached>,
    node: Option<Service>,
    /// The node's address for clients.
    api: String,
    mutant: Option<&'a str>,
    pub external: Server,
    pub twins: Server,
}

impl<'a> Fleet<'a> {
    /// `mutant` is the bug to inject into the agents.
    pub fn start(user: &'a User<'a>, account: Account, mutant: Option<&'a str>) -> Result<Fleet<'a>> {
        let mut fleet = Fleet {
            user,
            groups: ["first", "second"].map(str::to_owned),
            archives: false,
            agents: BTreeMap::new(),
            taken_over: None,
            node: None,
            api: String::new(),
            mutant,
            external: Server::external(account)?,
            twins: Server::twins(account)?,
        };
        // `reeve setup` would refuse a server that cannot archive its WAL.
        fleet.start_node("cluster init --name main --regions local")?;
        fs::copy(user.0.join("node/root.key"), user.0.join("pasted.key"))?;
        fleet.archives = fleet.add_group("first", &FIRST_SETTINGS.join(" "), None)?;
        fleet.add_group("second", "timezone=America/Sao_Paulo", None)?;
        fleet.add_external_agent()?;
        fs::create_dir(user.0.join("store"))?;
        fs::set_permissions(user.0.join("store"), Permissions::from_mode(0o777))?;
        let window = if fleet.archives { "" } else { " --pitr-days 0" };
        user.ok(&format!("backup store add store --region local{window}"))?;
        // Otherwise a backup would follow most operations, and take processor time from the next one.
        user.ok("backup policy --every off")?;
        user.ok("cluster join-token --role service --name portal --out portal.token")?;
        user.ok("cluster enroll --token-file portal.token --name portal --dir portal")?;
        Ok(fleet)
    }

    /// The URL of a tenant's application, which only a service may read.
    pub fn url(&self, slug: &str) -> Result<String> {
        let identity = "--ca portal/root.crt --cert portal/client.crt --key portal/client.key";
        self.user.ok(&format!("url {slug} --nodes {} {identity}", self.api))
    }

    /// Promotes the group's standby. A group gets one when it first needs it, because a standby takes processor time.
    pub fn fail_over(&mut self, group: &str) -> Result<()> {
        let standby = format!("{group}-standby");
        if !self.agents.contains_key(&standby) {
            self.add_member(&standby, group, None)?;
            self.user.ok(&format!("group set-member {group} {standby} --zone {group}"))?;
        }
        let before = wait("a standby that can take over", || {
            let found = self.user.json(&format!("group get {group}"))?;
            ensure!(found["replication"]["can_fail_over"] == true, "{found}");
            Ok(text(&found["primary"]).to_owned())
        })?;
        self.user.ok(&format!("group failover {group}"))?;
        ensure!(self.primary(group)? != before, "{before} is still the primary");
        Ok(())
    }

    /// Adds a group with PostgreSQL 18, or else with the fleet's version. Returns whether it archives WAL.
    pub fn add_newest_group(&mut self, name: &str) -> Result<bool> {
        let newest = from_script(&mut Command::new(repo("scripts/tools/postgres.sh")))?;
        self.add_group(name, "timezone=America/Anchorage", newest.as_deref())
    }

    fn primary(&self, group: &str) -> Result<String> {
        Ok(text(&self.user.json(&format!("group get {group}"))?["primary"]).to_owned())
    }

    /// `command` writes the files of the node.
    fn start_node(&mut self, command: &str) -> Result<()> {
        let ports = free_ports(3)?;
        let [api, peer, http] = [0, 1, 2].map(|index| format!("127.0.0.1:{}", ports[index]));
        self.user.ok(&format!("{command} --dir node --api {api} --peer {peer} --http {http}"))?;
        self.api = api;
        // A restored node has a new id, after which its folder is named.
        let folders = fs::read_dir(self.user.0.join("node"))?.flatten();
        let config = folders.map(|folder| folder.path().join("registry.toml")).find(|file| file.exists());
        self.node = Some(Service::start("reeve-registry", &config.context("no node was written")?)?);
        wait("a leader", || self.user.ok("group ls").map(drop))
    }

    /// Returns whether the group can archive WAL.
    fn add_group(&mut self, name: &str, settings: &str, bin_dir: Option<&Path>) -> Result<bool> {
        self.add_member(name, name, bin_dir)?;
        wait("the group's server", || self.user.ok(&format!("group config set {name} {settings}")))?;
        self.user.ok(&format!("group set-member {name} {name} --zone {name}"))?;
        let mut check = Command::new(program("reeve-agent")?);
        check.arg("--config").arg(self.user.0.join(name).join("agent.toml")).arg("check");
        Ok(run(check.envs(bin_dir.map(bin_dir_variable))).is_ok())
    }

    fn add_member(&mut self, name: &str, group: &str, bin_dir: Option<&Path>) -> Result<()> {
        let options = format!("--group {group} --allow 127.0.0.1 --port {}", free_ports(1)?[0]);
        self.add_agent(name, &options, bin_dir)
    }

    fn add_external_agent(&mut self) -> Result<()> {
        let address = self.external.provider.address();
        let options = format!(
            "--group {EXTERNAL} --external postgres://{}@{}:{} --server-ca {} --password-file {}",
            address.user,
            address.host,
            address.port,
            address.ca_file.display(),
            address.password_file.display()
        );
        self.add_agent(EXTERNAL, &options, None)
    }

    fn add_agent(&mut self, name: &str, options: &str, bin_dir: Option<&Path>) -> Result<()> {
        let http = free_ports(1)?[0];
        self.user.ok(&format!(
            "host invite agent 127.0.0.1 --name {name} --region local --http 127.0.0.1:{http} {options} --out invitation"
        ))?;
        let adjust = |command: &mut Command| {
            command.envs(bin_dir.map(bin_dir_variable));
            command.envs(self.mutant.map(|mutant| ("REEVE_MUTANT", mutant)));
            match name {
                // The fixtures set this key, which an external server's agent refuses.
                EXTERNAL => command.env_remove("REEVE_AGENT_HEALTH__MIN_FREE_DISK"),
                _ => command.env("REEVE_AGENT_POSTGRES__MEMORY_MB", "256"),
            };
        };
        let mut join = self.user.command(&format!("host join invitation --dir {name} --allow-no-pitr"))?;
        adjust(&mut join);
        run(&mut join)?;
        let agent = Service::start_with("reeve-agent", &self.user.0.join(name).join("agent.toml"), adjust)?;
        self.agents.insert(name.to_owned(), agent);
        Ok(())
    }
}

fn bin_dir_variable(bin_dir: &Path) -> (&'static str, &OsStr) {
    ("REEVE_AGENT_POSTGRES__BIN_DIR", bin_dir.as_os_str())
}
