//! Builds the tenant rows and the notes for the report of `reeve recover`. Both include the commands that the operator
//! should run next.

use std::collections::BTreeSet;

use reeve_client::v1::Evacuation;
use reeve_domain::backup::restore::differences::RESTORE_DIFFERS;
use reeve_domain::cluster::registry_restore::forecast::{
    Expected, Forecast, GroupForecast, Obstacle, TenantForecast,
};
use reeve_domain::cluster::registry_restore::recovery_store::Note;
use reeve_domain::relocation::evacuation::{NOT_IN_ARCHIVE, WAL_MISSING};
use reeve_domain::tenant::Status;
use reeve_installer::machine::Machine;
use serde::Serialize;

use super::groups::Recovered;
use super::key;
use super::outcome::{Outcome, State};
use super::progress::Progress;
use crate::output::to_the_second;

const GUIDE: &str = "docs/start/recover.md";

/// The inputs of a report.
pub(super) struct Facts<'a> {
    pub forecast: &'a Forecast,
    pub answering: &'a BTreeSet<String>,
    pub postgres: Option<u32>,
    /// `None` in a dry run, unless an earlier run has begun the recovery.
    pub progress: Option<&'a Progress>,
    pub is_dry_run: bool,
    /// The API addresses of the recovered registry. Empty in a dry run.
    pub nodes: &'a [String],
}

#[derive(Serialize)]
pub(super) struct Row {
    pub tenant: String,
    pub id: String,
    /// The group that the tenant was on in the registry's backup.
    pub from_group: String,
    #[serde(flatten)]
    pub outcome: Outcome,
    /// What the operator should do next, if the tenant was not recovered. Each line is one choice.
    pub next: String,
}

impl Row {
    /// Warns if another lost group had a database of this tenant. The tenant has then probably moved to that group.
    pub(super) fn note_other_database(&mut self, recoveries: &[Evacuation]) {
        let has_it = |one: &&Evacuation| {
            one.group != self.from_group && one.unknown_databases.iter().any(|found| found.name == self.id)
        };
        let Some(other) = recoveries.iter().find(has_it) else {
            return;
        };
        let warning =
            format!("{} also had a database of this tenant, which may have newer rows", other.group);
        self.outcome.warnings.push(warning);
        if self.outcome.state == State::NotRecovered {
            self.next = format!("reeve tenant reclaim {} {}", self.id, self.tenant);
        }
    }
}

impl<'a> Facts<'a> {
    pub(super) fn after(progress: &'a Progress, run: &'a Recovered) -> Facts<'a> {
        Facts {
            forecast: &progress.forecast,
            answering: &run.answering,
            postgres: progress.postgres,
            progress: Some(progress),
            is_dry_run: false,
            nodes: &run.nodes,
        }
    }

    pub(super) fn obstacle(&self, group: &GroupForecast) -> Option<Obstacle> {
        let is_lost = self.progress.is_some_and(|progress| progress.lost.contains(&group.name));
        self.forecast.obstacle(group, self.answering, self.postgres).filter(|_| !is_lost)
    }

    pub(super) fn row(&self, group: &GroupForecast, tenant: &TenantForecast) -> Row {
        let (name, slug) = (&group.name, &tenant.slug);
        let retry = self.group_recover(group, &format!("--tenants {slug}"));
        let give_up = format!("reeve tenant delete {slug} --no-backup --confirm {slug}");
        let (mut outcome, next) = match (self.known(tenant), self.obstacle(group), &tenant.source) {
            (Some(known), ..) if known.state == State::Stuck => {
                (known.clone(), format!("reeve op get {}", known.operation))
            }
            (Some(known), ..) if known.state != State::NotRecovered => (known.clone(), String::new()),
            (_, Some(obstacle), _) => {
                let note = left_alone(group, &obstacle);
                (Outcome::failed(note.what), note.next)
            }
            (_, _, Expected::OtherStore(store)) => (
                Outcome::failed(format!("its newest data is in the store {store}")),
                format!("make that store reachable, then run: {retry}"),
            ),
            (Some(known), _, Expected::Unfinished(Status::Provisioning)) if known.reason == NOT_IN_ARCHIVE => (
                known.clone(),
                format!("reeve tenant reclaim {} {slug}\nor, if the reclaim finds no database: {give_up}", tenant.id),
            ),
            (_, _, Expected::Unfinished(Status::Provisioning)) => (
                Outcome::failed(
                    "it was being created when the registry was backed up, so its database may be incomplete"
                        .to_owned(),
                ),
                format!("reeve tenant reclaim {} {slug}", tenant.id),
            ),
            (_, _, Expected::Unfinished(status)) => {
                (Outcome::failed(format!("it was {} when the registry was backed up", status.as_str())), give_up)
            }
            (known, _, Expected::Nothing) => {
                let none = || Outcome::failed("it is in no WAL archive and has no backup".to_owned());
                let again = format!("then create it again; for a copy: reeve restore ORIGINAL --backup ID --as {slug}");
                (known.cloned().unwrap_or_else(none), format!("{give_up}\n{again}"))
            }
            (Some(known), ..) => (known.clone(), self.after_failure(group, tenant, known)),
            _ if !self.is_dry_run => (
                Outcome::failed(format!("it was no longer on {name}")),
                format!("reeve tenant status {slug}"),
            ),
            (_, _, Expected::Archive(end)) => (Outcome::expected("archive", end.rfc3339()), String::new()),
            (_, _, Expected::ArchiveWithGap(after)) => (
                Outcome::failed(format!("its WAL archive in this store lacks the segment before {after}")),
                "put the missing file back\nor recover anyway; the report then shows how to recover up to the gap"
                    .to_owned(),
            ),
            (_, _, Expected::Deleted { is_erased }) => {
                let what = if *is_erased { "erased" } else { "deleted" };
                let why = format!("the store records that it was {what} after the registry's backup");
                (Outcome::deleted(why), String::new())
            }
            (_, _, Expected::Backup(taken)) => (Outcome::expected("backup", taken.rfc3339()), String::new()),
        };
        if !self.forecast.newer_archives.is_empty() && self.obstacle(group).is_none() {
            let folders: Vec<&str> = self.forecast.newer_archives.keys().map(String::as_str).collect();
            outcome.warnings.push(format!(
                "newer rows may be in a WAL archive that this recovery does not read: {}",
                folders.join(", ")
            ));
        }
        Row {
            tenant: slug.to_string(),
            id: tenant.id.to_string(),
            from_group: name.to_string(),
            outcome,
            next,
        }
    }

    fn known(&self, tenant: &TenantForecast) -> Option<&Outcome> {
        self.progress?.outcomes.get(tenant.id.as_str())
    }

    fn group_recover(&self, group: &GroupForecast, flags: &str) -> String {
        let name = &group.name;
        format!("reeve group recover {name} --to {} {flags} --confirm {name}", self.forecast.target_of(name))
    }

    /// Lists what the operator can do after a tenant's recovery has failed. The error may suggest a flag that `reeve
    /// recover` does not have, so this prints the complete `reeve group recover` command with that flag.
    fn after_failure(&self, group: &GroupForecast, tenant: &TenantForecast, failed: &Outcome) -> String {
        let alone = |flag: &str| self.group_recover(group, &format!("--tenants {} {flag}", tenant.slug));
        let is_gap =
            |outcome: &&Outcome| outcome.state == State::NotRecovered && outcome.reason == WAL_MISSING;
        // If the restore of a whole server fails, only the group's first tenant gets the error code. So if this
        // tenant has no code, look for a WAL gap in the other tenants' outcomes.
        let gap = match failed.reason.is_empty() {
            true => group.tenants.iter().filter_map(|other| self.known(other)).find(is_gap),
            false => Some(failed).filter(is_gap),
        };
        let mut choices = match (gap, failed.reason.as_str()) {
            (Some(gap), _) => {
                let mut choices = vec!["put an intact WAL file back, and repeat `reeve recover`".to_owned()];
                choices.extend(advised_time(&gap.error).map(|time| {
                    let command = self.group_recover(group, &format!("--time {time}"));
                    format!("give up the group's commits after the WAL gap: {command}")
                }));
                choices
            }
            (None, RESTORE_DIFFERS) => vec![
                format!("accept definitions that differ: {}", alone("--accept-differences")),
                format!("accept rows that differ too: {}", alone("--accept-row-differences")),
            ],
            (None, NOT_IN_ARCHIVE) => vec![
                format!("see `reeve explain {NOT_IN_ARCHIVE}`"),
                format!(
                    "if the group was resumed with --from-here, use its former archive: reeve restore {} --time TIME \
                     --as NEW_SLUG",
                    tenant.slug
                ),
            ],
            (None, "") => vec!["fix the cause, and repeat `reeve recover`".to_owned()],
            (None, code) => vec![format!("see `reeve explain {code}`, and repeat `reeve recover`")],
        };
        choices.extend(tenant.backup.filter(|_| failed.method != "backup").map(|taken| {
            format!("load its backup of {}: {}", to_the_second(&taken.rfc3339()), alone("--from-backups"))
        }));
        choices.join("\nor ")
    }

    pub(super) fn notes(&self, machine: Option<&Machine>, key: &str) -> Vec<Note> {
        let forecast = self.forecast;
        let mut notes = vec![Note::new(
            format!(
                "changes to the registry after {} are lost, such as enrollments, revocations, suspensions, \
                 new domains and holds",
                to_the_second(&forecast.saved.rfc3339())
            ),
            format!("repeat those changes; see \"After the recovery\" in {GUIDE}"),
        )];
        notes.extend(forecast.notes.iter().cloned());
        for group in &forecast.groups {
            match self.obstacle(group) {
                // Only a group without tenants needs a note. For other groups, the tenants' rows show the obstacle.
                Some(obstacle) if group.tenants.is_empty() => notes.push(left_alone(group, &obstacle)),
                None if group.has_settings => notes.push(Note::new(
                    format!("{} does not get the PostgreSQL settings of {} that tune the server, such as shared_buffers", forecast.target_of(&group.name), group.name),
                    format!("reeve group config get {}", group.name),
                )),
                _ => {}
            }
            if group.is_taken_over && self.obstacle(group).is_none() {
                notes.push(Note::new(
                    format!(
                        "{} was a taken-over server, and only its tenants are recovered, without their old logins",
                        group.name
                    ),
                    "to bring back its other databases, see: reeve backup restore-server --help",
                ));
            }
        }
        if forecast.groups.iter().any(|group| self.obstacle(group).is_none() && !group.tenants.is_empty()) {
            notes.push(Note::new(
                "replaced databases are not recovered, so `reeve restore undo` cannot undo a restore from before the \
                 loss",
                "",
            ));
        }
        let lost = forecast.groups.iter().filter(|group| self.obstacle(group).is_none());
        let agents = lost.flat_map(|group| &group.agents);
        let revocations: Vec<String> = agents
            .map(|agent| format!("reeve principal revoke agent/{agent} --confirm agent/{agent}"))
            .collect();
        if !revocations.is_empty() {
            notes.push(Note::new(
                "a recovery does not revoke the lost hosts' agents, because a revoked agent cannot learn that its \
                 group is fenced. Revoke each agent once its host cannot start again",
                revocations.join("\n"),
            ));
        }
        let Some(machine) = machine else {
            return notes;
        };
        let address = machine.advertised().api;
        if !forecast.nodes.iter().any(|old| *old == address || self.nodes.contains(old)) {
            notes.push(Note::new(
                format!(
                    "services and people keep their identities, but still use the old address {}",
                    forecast.nodes.join(", ")
                ),
                format!("give them the new address {address}"),
            ));
        }
        let has_new_group = forecast.groups.iter().any(|group| self.obstacle(group).is_none());
        if has_new_group && forecast.is_local() && machine.allows_only_itself() {
            notes.push(Note::new(
                "without --allow, a tenant that has no allowlist accepts connections only from this machine",
                "add your services' networks to postgres.default_cidrs in agent.toml, and restart the agent",
            ));
        }
        if key::is_recovery_key(key) {
            let copy = machine.account.folder(&forecast.cluster).join("root.key");
            notes.push(Note::new(
                format!(
                    "the recovery key is kept in {} and {}",
                    machine.root_key().display(),
                    copy.display()
                ),
                "see \"After a restore of the registry\" in docs/guides/keys.md",
            ));
        }
        notes
    }
}

/// Extracts the value that an error message suggests for `--time`. The value is only shown to the operator. Returns
/// `None` if the message has no such value, or was truncated in the middle of it.
fn advised_time(error: &str) -> Option<&str> {
    let time = error.rsplit_once("--time ")?.1.split([' ', ';', '\n']).next()?;
    time.parse::<jiff::Timestamp>().is_ok().then_some(time)
}

/// Explains why a group is not recovered, and what the operator should do next.
fn left_alone(group: &GroupForecast, obstacle: &Obstacle) -> Note {
    let GroupForecast { name, region, primary, .. } = group;
    let recover = format!("reeve group fence {name}; reeve group recover {name} --to GROUP");
    match obstacle {
        Obstacle::External => Note::new(
            format!(
                "{name} is an external group, so its databases stay on its external server, which was not checked"
            ),
            format!(
                "if its agent {primary} is lost: reeve host invite agent HOST --region {region} --group {name} \
                 --external URL --server-ca FILE --password-file FILE"
            ),
        ),
        Obstacle::Answers(address) => Note::new(
            format!("a server of {name} answers at {address}, so the group is left alone"),
            "give its agents the new registry's address; or stop the server for good, and repeat the command",
        ),
        Obstacle::OtherRegion => Note::new(
            format!("{name} is in the region {region}, and this store is not"),
            format!("add a group in {region}, then run: {recover}"),
        ),
        Obstacle::OtherVersion(major) => Note::new(
            format!("{name} ran PostgreSQL {major}, and the new group does not"),
            format!("add a group with PostgreSQL {major}, then run: {recover}"),
        ),
    }
}
