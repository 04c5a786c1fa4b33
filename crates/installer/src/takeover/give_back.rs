//! Gives the server back to its former manager, and removes what Reeve has added to it.
//!
//! This is the work on the machine. The caller first releases the tenants and fences the group.

use std::fs::File;
use std::path::Path;

use anyhow::Context;
use reeve_cli_core::Caller;
use reeve_cli_core::failure::{Exit, Failure};
use reeve_domain::consequence::{Consequence, Kind, some_names};
use reeve_domain::takeover::Obstacle;
use serde::Deserialize;

use super::agent::Agent;
use super::failpoint::{self, Failpoint};
use super::journal::{Journal, Stage};
use super::server::literal;
use super::{Report, debian, files, obstacle, switch, units};
use crate::layout::lock_folder;

const OWN_ROLES: &str = include_str!("own_roles.sql");
const DROP_CANARY: &str = include_str!("drop_canary.sql");
const LEFTOVERS: &str = include_str!("leftovers.sql");
const LIST_LEFTOVERS: &str = "SELECT coalesce(jsonb_agg(jsonb_build_array(datname, datallowconn) ORDER BY datname), '[]') FROM leftover;";
const DROP_LEFTOVERS: &str = "SELECT format('ALTER DATABASE %I IS_TEMPLATE false', datname), \
    format('DROP DATABASE %I WITH (FORCE)', datname) FROM leftover \\gexec\n";
/// The copies of adopted databases that allow no connections, with their quoted names.
const CLOSED_COPIES: &str = "SELECT coalesce(jsonb_agg(jsonb_build_array(datname, quote_ident(datname)) ORDER BY datname), '[]') \
    FROM pg_database d WHERE (NOT datallowconn OR datconnlimit = -2) AND pg_get_userbyid(datdba) !~ '^ctl_owner' \
    AND EXISTS (SELECT FROM pg_shdepend WHERE dbid = d.oid AND refclassid = 'pg_authid'::regclass \
        AND pg_get_userbyid(refobjid)::text = ANY (ARRAY[$owners]::text[]));";
const HAS_ROWS: &str = "SELECT EXISTS (SELECT FROM pg_class WHERE relkind IN ('r', 'm') AND oid >= 16384 \
    AND pg_relation_size(oid) > 0) OR EXISTS (SELECT FROM pg_largeobject_metadata);";
const DISOWN: &str = include_str!("disown.sql");
const DROP_ROLES: &str = "\\if :has_roles\nDROP ROLE :roles;\n\\endif\n";
const SLOTS: &str = "SELECT coalesce(jsonb_agg(jsonb_build_array(slot_name, slot_type) ORDER BY slot_name), '[]') \
    FROM pg_replication_slots WHERE NOT temporary;";

pub struct GiveBack {
    agent: Agent,
    journal: Journal,
    has_joined: bool,
    _lock: File,
}

#[derive(Deserialize)]
struct Databases {
    used: Vec<(String, bool)>,
    owned: Vec<String>,
}

impl GiveBack {
    /// Reads the journal of this machine's takeover. The machine stays locked until the result is dropped.
    pub fn open(dir: Option<&Path>) -> Result<GiveBack, Failure> {
        let mut agent = Agent::in_dir(dir)?;
        let lock = agent.folder().exists().then(|| lock_folder(agent.folder())).transpose()?;
        let Some((lock, journal)) = lock.zip(Journal::load(agent.folder())?) else {
            let why = format!("{} does not exist", Journal::file(agent.folder()).display());
            let failure = Failure::new(Exit::NotFound, "no server was taken over here", why);
            return Err(
                failure.fix("run the command on the machine that was taken over, with the same --dir")
            );
        };
        agent.follow(&journal);
        Ok(GiveBack { has_joined: agent.has_joined()?, agent, journal, _lock: lock })
    }

    pub fn data_dir(&self) -> &Path {
        &self.journal.server.data_dir
    }

    pub fn agent_name(&self) -> &str {
        &self.journal.agent
    }

    pub fn system_identifier(&self) -> &str {
        &self.journal.system_identifier
    }

    /// The group that must be emptied and fenced first. `None` if the agent never joined, or an earlier run did that.
    pub fn group(&self) -> Option<&str> {
        (self.has_joined && !self.has_begun()).then_some(self.journal.group.as_str())
    }

    fn has_begun(&self) -> bool {
        matches!(self.journal.stage, Stage::GivingBack | Stage::Cleaning)
    }

    /// What would happen on this machine, and what prevents it. Changes nothing.
    pub fn check(&self) -> Result<Report, Failure> {
        let (journal, server) = (&self.journal, &self.journal.server);
        let mut report = Report::default();
        if server.is_reeves() {
            let manager = journal.manager.unit.as_deref().unwrap_or("its former command");
            report
                .changes
                .push(format!("PostgreSQL restarts once, under {manager}, with its former configuration"));
        }
        report.changes.push("Reeve's roles and its canary database are dropped".to_owned());
        report
            .changes
            .push("the agent is disabled, and its files are renamed to *.given-back-TIME".to_owned());
        if self.has_begun() {
            return Ok(report);
        }
        if journal.converts && self.has_joined && journal.stage != Stage::Running {
            let what =
                format!("group {} is no longer external, and its tenants need this agent", journal.group);
            report.obstacles.push(obstacle(what, "finish the takeover first, by repeating its command"));
        }
        if !server.is_reeves() {
            return Ok(report);
        }
        let missing = files::origin(server).former_files.into_keys().filter(|file| !file.exists());
        for file in missing.chain(journal.manager.debian.as_ref().and_then(debian::missing_original)) {
            let what = format!("the former configuration file {} is missing", file.display());
            report.obstacles.push(obstacle(what, "put the file back"));
        }
        if server.is_ready() {
            let slots = server.execute("postgres", SLOTS)?;
            let slots: Vec<(String, String)> =
                serde_json::from_str(&slots).context("reading the server's slots")?;
            report.obstacles.extend(slots_in_the_way(&slots, &journal.wal_level));
        } else if journal.stage == Stage::Running {
            report
                .changes
                .push("not checked: replication slots, because the server is not running".to_owned());
        }
        // Before that stage, the file may still hold the former settings.
        let altered =
            if journal.stage == Stage::Running { files::altered_settings(server) } else { Vec::new() };
        report.consequences =
            lost_settings(&altered, files::inherited_digest(server) != journal.inherited_digest);
        Ok(report)
    }

    /// Adds the databases that Reeve has left behind to the report, except those of `tenants`, the ids of the group's
    /// tenants. Also adds the copies of their databases that would stop a release. Changes nothing.
    pub fn check_leftovers(&self, tenants: &[&str], report: &mut Report) -> Result<(), Failure> {
        let (journal, server) = (&self.journal, &self.journal.server);
        if !self.has_joined || self.has_begun() {
            return Ok(());
        }
        if !server.is_ready() {
            let what = "the databases that Reeve has left behind are dropped; they were not checked, because the \
                server is not running";
            report.consequences.push(Kind::BackupLoss.because(what.to_owned()));
            return Ok(());
        }
        let found = with_roles(journal, "postgres", &format!("{LEFTOVERS}{LIST_LEFTOVERS}"))?;
        let found: Vec<(String, bool)> =
            serde_json::from_str(&found).context("reading the server's databases")?;
        let is_empty = |name: &str| server.execute(name, HAS_ROWS).is_ok_and(|answer| answer == "f");
        let leftovers: Vec<(String, bool)> = found
            .into_iter()
            .filter(|(name, _)| !tenants.contains(&name.as_str()))
            .map(|(name, is_open)| {
                let may_hold_rows = !is_open || !is_empty(&name);
                (name, may_hold_rows)
            })
            .collect();
        report_leftovers(&leftovers, report);

        let owners: Vec<String> = tenants.iter().map(|id| literal(&format!("{id}_ddl"))).collect();
        let closed = server.execute("postgres", &CLOSED_COPIES.replace("$owners", &owners.join(", ")))?;
        let closed: Vec<(String, String)> =
            serde_json::from_str(&closed).context("reading the server's databases")?;
        report.obstacles.extend(closed.iter().map(|(name, quoted)| {
            obstacle(
                format!("the database {name} holds a copy of an adopted database, and allows no connections"),
                format!("drop it, or run ALTER DATABASE {quoted} ALLOW_CONNECTIONS true"),
            )
        }));
        Ok(())
    }

    pub fn run(mut self, caller: &dyn Caller) -> Result<(), Failure> {
        let (agent, folder) = (&self.agent, self.agent.folder());
        if !self.has_begun() {
            self.journal.stays_external = self.journal.converts && !self.has_joined;
            self.journal.enter(Stage::GivingBack, folder)?;
        }
        switch::back(&self.journal, agent)?;
        self.journal.enter(Stage::Cleaning, folder)?;
        failpoint::at(Failpoint::Cleaning);
        caller.info("the server runs with its former configuration; removing Reeve's roles and files");

        drop_roles(&mut self.journal, folder, caller).map_err(|failure| {
            failure
                .doing("the server runs as before, but still has Reeve's roles")
                .fix("correct that, and run the command again")
        })?;
        let journal = &self.journal;
        let suffix = format!("given-back-{}", jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ"));
        // Without its drop-in, only the missing configuration keeps the agent from starting.
        agent.retire(&suffix)?;
        if agent.has_unit() {
            units::uninstall(&journal.manager)?;
        }
        files::clean(&journal.server, &suffix)?;
        if journal.stays_external && agent.restore_external()? {
            caller.warn(&format!("group {} is still external; start its agent again", journal.group));
        }
        Ok(files::set_aside(&Journal::file(folder), &suffix)?)
    }
}

/// Runs a script after `own_roles.sql`.
fn with_roles(journal: &Journal, database: &str, script: &str) -> Result<String, Failure> {
    let claim = if journal.stays_external { String::new() } else { format!(", group {}", journal.group) };
    let kept = if journal.had_audit_role { "ctl_audit" } else { "" };
    let roles = format!("SELECT {} AS claim, '{kept}' AS kept \\gset\n{OWN_ROLES}", literal(&claim));
    journal.server.execute(database, &format!("{roles}{script}"))
}

/// Drops Reeve's databases, and then its roles.
fn drop_roles(journal: &mut Journal, folder: &Path, caller: &dyn Caller) -> Result<(), Failure> {
    close_again(journal, folder)?;
    let databases = with_roles(journal, "postgres", &format!("{LEFTOVERS}{DROP_LEFTOVERS}{DROP_CANARY}"))?;
    let Databases { used, owned } =
        serde_json::from_str(&databases).context("reading the server's databases")?;
    if !owned.is_empty() {
        caller.warn(&format!(
            "these databases were Reeve's, and now belong to the superuser: {}",
            some_names(&owned)
        ));
    }
    for (database, is_open) in &used {
        if !is_open {
            journal.opened = Some(database.clone());
            journal.enter(Stage::Cleaning, folder)?;
            allow_connections(journal, database, true)?;
        }
        let disowned = with_roles(journal, database, DISOWN);
        close_again(journal, folder)?;
        disowned?;
    }
    with_roles(journal, "postgres", &format!("{DISOWN}{DROP_ROLES}")).map(drop)
}

fn close_again(journal: &mut Journal, folder: &Path) -> Result<(), Failure> {
    if let Some(database) = journal.opened.take() {
        allow_connections(journal, &database, false)?;
        journal.enter(Stage::Cleaning, folder)?;
    }
    Ok(())
}

fn allow_connections(journal: &Journal, database: &str, is_allowed: bool) -> Result<(), Failure> {
    let script = format!(
        "SELECT format('ALTER DATABASE %I ALLOW_CONNECTIONS {is_allowed}', datname) FROM pg_database \
         WHERE datname = {} \\gexec\n",
        literal(database)
    );
    journal.server.execute("postgres", &script).map(drop)
}

/// Names every database that is dropped. Each has a name, and whether it may hold rows.
fn report_leftovers(leftovers: &[(String, bool)], report: &mut Report) {
    for (name, may_hold_rows) in leftovers {
        let what = format!("the database {name}, which Reeve has left behind, is dropped");
        match may_hold_rows {
            true => report.consequences.push(Kind::BackupLoss.because(format!("{what} with its rows"))),
            false => report.changes.push(format!("{what}; it is empty")),
        }
    }
}

/// PostgreSQL refuses to start if a slot needs a higher `wal_level`. Each slot has a name and a type.
fn slots_in_the_way(slots: &[(String, String)], wal_level: &str) -> Option<Obstacle> {
    let needs_more = |kind: &str| wal_level == "minimal" || kind == "logical" && wal_level != "logical";
    let names: Vec<&String> =
        slots.iter().filter(|(_, kind)| needs_more(kind)).map(|(name, _)| name).collect();
    (!names.is_empty()).then(|| {
        let what =
            format!("the former wal_level, {wal_level}, is too low for the slots {}", some_names(names));
        obstacle(
            what,
            "remove their change streams with `reeve cdc rm`, and other slots with pg_drop_replication_slot",
        )
    })
}

fn lost_settings(altered: &[String], are_rules_edited: bool) -> Vec<Consequence> {
    let altered = (!altered.is_empty())
        .then(|| format!("what ALTER SYSTEM has set since the takeover is lost: {}", some_names(altered)));
    let edited =
        are_rules_edited.then(|| "the edits in the folder reeve_inherited no longer apply".to_owned());
    altered.into_iter().chain(edited).map(|what| Kind::OtherSettings.because(what)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::takeover::journal::FORMAT;

    #[test]
    fn a_slot_is_an_obstacle_if_the_former_configuration_could_not_start_with_it() {
        let slots =
            [("a", "physical"), ("b", "logical")].map(|(name, kind)| (name.to_owned(), kind.to_owned()));
        for (wal_level, names) in [("logical", None), ("replica", Some("b")), ("minimal", Some("a, b"))] {
            let found = slots_in_the_way(&slots, wal_level);
            assert_eq!(found.as_ref().and_then(|found| found.what.rsplit("slots ").next()), names);
        }
    }

    #[test]
    fn dropping_a_leftover_is_a_consequence_only_if_it_may_hold_rows() {
        for (may_hold_rows, changes, consequences) in [(true, 0, 1), (false, 1, 0)] {
            let mut report = Report::default();
            report_leftovers(&[("t_1_old_2".to_owned(), may_hold_rows)], &mut report);
            assert_eq!((report.changes.len(), report.consequences.len()), (changes, consequences));
            let mut lines =
                report.changes.iter().chain(report.consequences.iter().map(|one| &one.description));
            assert!(lines.all(|line| line.contains("t_1_old_2")));
        }
    }

    #[test]
    fn only_changes_since_the_takeover_are_consequences() {
        assert!(lost_settings(&[], false).is_empty());
        let found = lost_settings(&["work_mem".to_owned()], true);
        assert!(found.len() == 2 && found[0].description.ends_with("work_mem"), "{found:?}");
    }

    #[test]
    fn a_converted_group_is_given_back_only_after_its_takeover_has_finished() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(GiveBack::open(Some(dir.path())).err().unwrap().exit, Exit::NotFound);
        std::fs::create_dir_all(dir.path().join("agent/identity")).unwrap();
        std::fs::write(dir.path().join("agent.toml"), "").unwrap();
        std::fs::write(dir.path().join("agent/identity/agent.crt"), "").unwrap();
        let mut journal = Journal { format: FORMAT, agent_dir: dir.path().to_owned(), ..Journal::default() };
        journal.server.data_dir = dir.path().join("main");
        for (converts, stage, needs_group, obstacles) in [
            (false, Stage::Preparing, true, 0),
            (true, Stage::Preparing, true, 1),
            (true, Stage::Running, true, 0),
            (true, Stage::Cleaning, false, 0),
        ] {
            journal.converts = converts;
            journal.enter(stage, dir.path()).unwrap();
            let opened = GiveBack::open(Some(dir.path())).unwrap();
            let found = (opened.group().is_some(), opened.check().unwrap().obstacles.len());
            assert_eq!(found, (needs_group, obstacles), "{stage:?}");
        }
    }
}
