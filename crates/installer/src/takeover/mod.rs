//! Makes a running PostgreSQL server the primary of a group, with one restart and without copying data.
//!
//! ```text
//! survey ─► plan ─► Preparing ─► Switching ─► Running ─► GivingBack ─► Cleaning
//!                       ▲────────────┘ after an error
//! ```
//! Everything that can be done while the server runs is done in `Preparing`. After a kill at any point, the same
//! command continues from the journal.

pub(crate) mod agent;
mod debian;
mod failpoint;
mod files;
pub mod give_back;
mod journal;
mod manager;
mod more_settings;
mod owner;
mod server;
mod survey;
mod switch;
mod units;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use reeve_bootstrap::tables::{merge, text};
use reeve_cli_core::Caller;
use reeve_cli_core::failure::{Exit, Failure};
use reeve_domain::consequence::{Consequence, Kind};
use reeve_domain::takeover::{self, Obstacle, Origin, Plan, Request};
use reeve_domain::values::Cidr;
use reeve_pki::server_ca;
use rustix::process::geteuid;
use toml::{Table, Value, toml};

use self::agent::Agent;
use self::failpoint::Failpoint;
use self::journal::{Journal, Remaining, Stage};
use self::owner::Owner;
use self::server::Server;
use self::survey::{Surveyed, Trust};
use self::units::Paths;
use crate::invitation::{FolderStore, Invitation, Role};
use crate::join::{self, get};
use crate::layout::{Service, lock_folder};
use crate::{checks, folder_store};

/// How often a restart is polled. Writes have stopped meanwhile.
const POLL: Duration = Duration::from_millis(10);
const READY_POLL: Duration = Duration::from_millis(100);
/// The role may log in only from the switch on. `reeve host give-back` drops it.
const CREATE_ROLE: &str = "SELECT 'CREATE ROLE ctl_agent SUPERUSER CREATEDB CREATEROLE REPLICATION BYPASSRLS' \
    WHERE to_regrole('ctl_agent') IS NULL \\gexec\n";

/// What the user chooses about the server.
pub struct Options {
    /// By default, that of the only running server.
    pub data_dir: Option<PathBuf>,
    pub superuser: String,
    /// The file with the CA of the server's certificate, or `system`.
    pub certificate_ca: Option<PathBuf>,
}

/// What a takeover or a give-back would do, and what prevents it.
#[derive(Default)]
pub struct Report {
    pub changes: Vec<String>,
    pub obstacles: Vec<Obstacle>,
    pub consequences: Vec<Consequence>,
}

/// The group and the agent that the server is meant for.
pub(crate) struct Target<'a> {
    pub group: &'a str,
    /// The agent's configuration, without paths.
    pub settings: &'a Table,
    /// Set if the group is external. It holds the CA with which the group's clients verify the server.
    pub converts: Option<&'a str>,
    pub folder_stores: &'a [FolderStore],
}

/// A takeover that is planned, or that an earlier run has begun.
pub struct Takeover {
    pub report: Report,
    agent: Agent,
    /// The journal as it was on disk.
    earlier: Option<Journal>,
    journal: Journal,
    /// `None` if an earlier run has stopped the server.
    planned: Option<Planned>,
}

struct Planned {
    plan: Plan,
    surveyed: Surveyed,
    paths: Paths,
}

impl Takeover {
    /// Plans the takeover for `reeve host join`. Changes nothing.
    pub fn invited(
        invitation: &Invitation,
        dir: Option<&Path>,
        options: &Options,
    ) -> Result<Takeover, Failure> {
        let Role::TakeOver { group, converts, .. } = &invitation.role else {
            let failure = Failure::usage("the invitation is not for a takeover", "");
            return Err(failure.fix("create it with `reeve host invite agent HOST --take-over`"));
        };
        let (settings, folder_stores) = (&invitation.settings, &invitation.folder_stores);
        let agent = Agent::in_dir(dir)?;
        if agent.has_unit() {
            checks::systemd()?;
        }
        let target = Target { group, settings, converts: converts.as_deref(), folder_stores };
        let takeover = Takeover::plan(agent, &target, options)?;
        let name = string(settings, "name");
        if takeover.group() != group || takeover.agent_name() != name {
            let why =
                format!("it was begun for agent {} of group {}", takeover.agent_name(), takeover.group());
            return Err(refused(
                why,
                "invite the host with that --name and --group, or run `reeve host give-back`",
            ));
        }
        Ok(takeover)
    }

    pub(crate) fn plan(
        mut agent: Agent,
        target: &Target<'_>,
        options: &Options,
    ) -> Result<Takeover, Failure> {
        let earlier = Journal::load(agent.folder())?;
        let mut data_dir = options.data_dir.as_deref();
        if let Some(journal) = &earlier {
            let server = &journal.server;
            if data_dir.is_some_and(|named| named.canonicalize().ok().as_ref() != Some(&server.data_dir)) {
                let why = format!("this machine's agent is for the server in {}", server.data_dir.display());
                return Err(refused(why, "name that folder, or run `reeve host give-back` first"));
            }
            data_dir = Some(&server.data_dir);
            agent.follow(journal);
            let change = match journal.stage.remaining(server.is_reeves(), server.postmaster().is_some()) {
                Remaining::Everything => None,
                Remaining::Switch => Some("the interrupted restart under Reeve is finished"),
                Remaining::Nothing => Some("none: Reeve already runs the server"),
                Remaining::GiveBack => {
                    return Err(refused("it is being given back", "finish that with `reeve host give-back`"));
                }
            };
            if let Some(change) = change {
                let report = Report { changes: vec![change.to_owned()], ..Report::default() };
                return Ok(Takeover {
                    report,
                    agent,
                    journal: journal.clone(),
                    earlier: Some(journal.clone()),
                    planned: None,
                });
            }
        }

        let server = Server::find(data_dir, &options.superuser)?;
        let trust = trust(target, options, earlier.as_ref())?;
        let mut surveyed = survey::take(&server, &trust, agent.has_unit())?;
        let survey = &mut surveyed.survey;
        let mut journal = earlier.clone().unwrap_or_else(|| Journal {
            format: journal::FORMAT,
            group: target.group.to_owned(),
            agent: string(target.settings, "name").to_owned(),
            agent_dir: agent.layout.state_dir.clone(),
            converts: target.converts.is_some(),
            system_identifier: survey.system_identifier.clone(),
            had_audit_role: survey.control_names.iter().any(|name| name == "ctl_audit"),
            ..Journal::default()
        });
        if earlier.is_some() {
            // The first run has checked these names. What has appeared since is Reeve's.
            survey.control_names.clear();
            survey.claim = survey.claim.take().filter(|_| journal.converts);
        }
        journal.wal_level =
            survey.settings.get("wal_level").map(|level| level.value.clone()).unwrap_or_default();
        (journal.server, journal.manager, journal.trust) = (server, surveyed.manager.clone(), trust);
        agent.follow(&journal);

        let mut plan = takeover::plan(&surveyed.survey, &request(target, &journal, &agent)?);
        plan.origin.former_files.clone_from(&surveyed.former_files);
        let mut more = more_settings::changes(&surveyed.survey.settings, &journal.server.data_dir);
        if let Some(cluster) = &journal.manager.debian {
            more.push(debian::change(cluster));
            plan.obstacles.extend(debian::obstacles(&journal.server, cluster));
            // The agent reports a former file that differs from this digest.
            if let Some(digest) = plan.origin.former_files.get_mut(&debian::conf_file(cluster)) {
                *digest = survey::digest(debian::stand_in(&journal.server, cluster).as_bytes());
            }
        }
        let kept =
            plan.changes.split_off(plan.changes.iter().take_while(|line| !line.starts_with("kept:")).count());
        plan.changes.extend(more.into_iter().chain(kept));
        let paths = Paths::of(&journal.server, &plan.origin, &surveyed.survey.tablespaces);
        let report = Report {
            changes: plan.changes.clone(),
            obstacles: plan.obstacles.clone(),
            consequences: plan.consequences.clone(),
        };
        let planned = Planned { plan, surveyed, paths };
        let mut takeover = Takeover { report, agent, earlier, journal, planned: None };
        takeover.check_machine(target, &planned)?;
        takeover.planned = Some(planned);
        Ok(takeover)
    }

    /// Adds what the plan cannot know to the report: Reeve's own files and programs on this machine.
    fn check_machine(&mut self, target: &Target<'_>, planned: &Planned) -> Result<(), Failure> {
        let Takeover { report, agent, earlier, journal, .. } = self;
        let (server, survey, file) =
            (&journal.server, &planned.surveyed.survey, agent.layout.config.display());
        let mut add = |what: String, remedy: &str| report.obstacles.push(obstacle(what, remedy));
        if survey.system_identifier != journal.system_identifier {
            add(
                "the data folder holds another server than before".to_owned(),
                "run `reeve host give-back` first",
            );
        }
        let ca = |origin: &Origin| origin.certificate.as_ref().map(|kept| kept.ca_pem.clone());
        if earlier.is_some() && agent.has_joined()? && ca(&files::origin(server)) != ca(&planned.plan.origin)
        {
            let what = "the agent has joined with another CA for the server's certificate".to_owned();
            add(what, "use the certificate and the --certificate-ca of the first run");
        }
        if let Some(config) = agent.external_config()? {
            let group = string(&config, "external.group");
            let is_converted = journal.converts && (group.is_empty() || group == journal.group);
            if !is_converted {
                add(
                    format!("{file} is that of another group's agent"),
                    "a machine runs one agent; move that one",
                );
            }
        }
        if let Some(config) = agent.own_config()? {
            let port = get(&config, "postgres.port").and_then(Value::as_integer);
            if earlier.is_none() {
                add(
                    format!("{file} exists"),
                    "a machine runs one agent; if the file is not needed, move it away",
                );
            } else if port != Some(i64::from(planned.plan.port)) {
                add(
                    format!("{file} has another port than the server"),
                    "correct `postgres.port` in that file",
                );
            }
        }
        if files::is_work_dir_foreign(server) || earlier.is_none() && server.former_dir().exists() {
            let what =
                format!("{} holds files that this takeover did not create", server.work_dir().display());
            add(what, "move that folder away");
        }
        if let Some(path) = planned.paths.unusable().filter(|_| agent.has_unit()) {
            let what = format!("{} has a character that is special in a systemd unit", path.display());
            add(what, "use a path without quotes, backslashes, percent signs and dollar signs");
        }
        if !geteuid().is_root() && checks::writable(&server.work_dir()).is_err() {
            add(
                format!("{} cannot be created", server.work_dir().display()),
                "create it for the server's user",
            );
        }

        let mut settings = target.settings.clone();
        merge(&mut settings, &agent_settings(&planned.plan, server, agent));
        merge(&mut settings, &agent.layout.paths());
        let objection =
            |flags: &[&str]| checks::agent_objection(&agent.layout, settings.clone(), None, flags);
        if let Some(why) = objection(&[])? {
            match objection(&["--no-pitr"])? {
                Some(why) => add(format!("the agent cannot run here: {why}"), "correct that"),
                None => {
                    let what = format!("this host could not archive WAL for restores by time: {why}");
                    report.consequences.push(Kind::NoPitr.because(what));
                }
            }
        }
        for store in target.folder_stores {
            if let Err(why) = folder_store::check_for_host(store, &agent.layout) {
                let what = format!("this host could not use the backups in {}: {why}", store.path.display());
                report.consequences.push(Kind::UnusableStore.because(what));
            }
        }
        Ok(())
    }

    pub fn data_dir(&self) -> &Path {
        &self.journal.server.data_dir
    }

    pub fn group(&self) -> &str {
        &self.journal.group
    }

    pub fn agent_name(&self) -> &str {
        &self.journal.agent
    }

    /// Whether the group was external.
    pub fn converts(&self) -> bool {
        self.journal.converts
    }

    /// Whether the names of the group and the agent can still be chosen.
    pub(crate) fn is_unnamed(&self) -> bool {
        self.earlier.is_none() && !self.journal.converts
    }

    pub(crate) fn rename(&mut self, group: String, agent: String) {
        (self.journal.group, self.journal.agent) = (group, agent);
    }

    pub(crate) fn has_joined(&self) -> Result<bool, Failure> {
        self.agent.has_joined()
    }

    /// Takes the server over for `reeve host join`.
    pub fn join(&mut self, invitation: Invitation, caller: &dyn Caller) -> Result<(), Failure> {
        self.agent.layout.make_state_dir()?;
        let _lock = lock_folder(self.agent.folder())?;
        self.run(Some(invitation), caller)
    }

    /// Asks the agent itself, because the registry still has the state of a converted group's former agent.
    fn wait_for_agent(&self, caller: &dyn Caller) -> Result<(), Failure> {
        let began = Instant::now();
        while !self.agent.is_ready() {
            if began.elapsed() > caller.wait_timeout() || !self.agent.has_unit() && self.agent.has_failed() {
                let failure =
                    Failure::new(Exit::TimedOut, "the server is taken over, but its agent is not ready", "");
                return Err(failure.fix(format!("read {}, then run the command again", self.agent.log())));
            }
            std::thread::sleep(READY_POLL);
        }
        Ok(())
    }

    /// Does all that remains, and waits until the agent is ready. The caller holds the machine's lock, and has had the
    /// consequences accepted. The invitation may be left out if the agent has joined.
    pub(crate) fn run(&mut self, invitation: Option<Invitation>, caller: &dyn Caller) -> Result<(), Failure> {
        if let Some(first) = self.report.obstacles.first() {
            return Err(refused(first.what.clone(), &first.remedy));
        }
        let Takeover { agent, journal, earlier, planned, .. } = self;
        if Journal::load(agent.folder())? != *earlier {
            return Err(refused("another command has worked on it meanwhile", "run the command again"));
        }
        if let Some(planned) = planned {
            prepare(journal, agent, planned)?;
        }
        let mut must_restart = false;
        if let Some(mut invitation) = invitation {
            // The plan has checked the stores, and this agent's unit may write to any of them.
            invitation.folder_stores.clear();
            if let Some(planned) = planned {
                merge(&mut invitation.settings, &agent_settings(&planned.plan, &journal.server, agent));
            }
            agent.set_external_aside()?;
            must_restart = join::install(&agent.layout, &invitation, caller)?;
        }
        agent.control(&["enable", units::AGENT])?;
        if journal.stage != Stage::Running {
            switch::forward(journal, agent, caller)?;
        } else if must_restart {
            // The agent's certificate had expired.
            agent.control(&["try-restart", units::AGENT])?;
        }
        agent.start()?;
        self.wait_for_agent(caller)
    }
}

/// Does everything that the running server does not notice.
fn prepare(journal: &mut Journal, agent: &Agent, planned: &Planned) -> Result<(), Failure> {
    // A person may have taken long to accept the plan.
    let (then, now) = (&planned.surveyed, survey::take(&journal.server, &journal.trust, agent.has_unit())?);
    let (old, new) = (&then.survey, &now.survey);
    if (&old.settings, &old.hba, &old.ident, &then.manager.unit)
        != (&new.settings, &new.hba, &new.ident, &now.manager.unit)
    {
        return Err(refused("its configuration has changed since it was checked", "run the command again"));
    }
    journal.enter(Stage::Preparing, agent.folder())?;
    // An interrupted switch may have moved the log.
    files::restore_log(&journal.server)?;
    files::prepare(&journal.server, &planned.plan, then)?;
    journal.inherited_digest = files::inherited_digest(&journal.server);
    journal.server.execute("postgres", CREATE_ROLE)?;
    if agent.has_unit() {
        units::install(&planned.paths, &journal.manager)?;
    }
    failpoint::at(Failpoint::Preparing);
    Ok(())
}

fn request(target: &Target<'_>, journal: &Journal, agent: &Agent) -> Result<Request, Failure> {
    let allowed = get(target.settings, "postgres.default_cidrs").and_then(Value::as_array);
    let allowed = allowed.into_iter().flatten().map(|cidr| Cidr::parse(cidr.as_str().unwrap_or_default()));
    let service_user = match (agent.has_unit(), geteuid().is_root()) {
        (true, _) => Some(Service::Agent.user().to_owned()),
        (false, true) => None,
        (false, false) => Some(Owner::of(geteuid().as_raw())?.name),
    };
    Ok(Request {
        group: journal.group.clone(),
        // The server's claim names its group. The registry compares the identifiers when the agent joins.
        converts: journal.converts.then(|| journal.system_identifier.clone()),
        listen: string(target.settings, "postgres.listen").to_owned(),
        allow: allowed.collect::<Result<Vec<_>, _>>().context("reading the invitation's networks")?,
        service_user,
    })
}

fn trust(target: &Target<'_>, options: &Options, earlier: Option<&Journal>) -> Result<Trust, Failure> {
    let default = earlier.map(|journal| journal.trust.clone()).unwrap_or_else(|| Trust {
        host: string(target.settings, "postgres.advertise_host").to_owned(),
        ca_pem: target.converts.and_then(|pem| server_ca::parse(pem.as_bytes()).ok()),
    });
    let Some(named) = &options.certificate_ca else {
        return Ok(default);
    };
    let system = || server_ca::system_bundle(std::env::var("SSL_CERT_FILE").ok());
    let file =
        (named.as_os_str() == server_ca::SYSTEM).then(system).flatten().unwrap_or_else(|| named.clone());
    let pem = server_ca::read(&file).map_err(|error| {
        Failure::usage(format!("{} cannot be used as the server's CA", file.display()), error.to_string())
    })?;
    Ok(Trust { ca_pem: Some(pem), ..default })
}

/// The agent's settings that come from the server.
fn agent_settings(plan: &Plan, server: &Server, agent: &Agent) -> Table {
    let (listen, port, connections) =
        (plan.listen.clone(), i64::from(plan.port), i64::from(plan.max_connections));
    let (bin_dir, run_as) = (text(&server.bin_dir), server.owner.name.clone());
    let allowed: Vec<String> = plan.default_cidrs.iter().map(Cidr::to_string).collect();
    let mut settings = toml! {
        [postgres]
        bin_dir = bin_dir
        listen = listen
        port = port
        max_connections = connections
        default_cidrs = allowed
    };
    if !agent.has_unit() && geteuid().is_root() {
        let user = toml! {
            [postgres]
            run_as = run_as
        };
        merge(&mut settings, &user);
    }
    settings
}

/// The text of a setting. Empty if it is missing.
pub(crate) fn string<'a>(settings: &'a Table, key: &str) -> &'a str {
    get(settings, key).and_then(Value::as_str).unwrap_or_default()
}

pub fn obstacle(what: impl Into<String>, remedy: impl Into<String>) -> Obstacle {
    Obstacle { what: what.into(), remedy: remedy.into() }
}

fn refused(why: impl Into<String>, fix: &str) -> Failure {
    Failure::new(Exit::Conflict, "the server cannot be taken over", why).fix(fix)
}
