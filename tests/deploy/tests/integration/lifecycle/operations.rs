//! Performs the operations that concern one tenant, and gives the twin the contents that the tenant should then have.
//!
//! A command gets a consequence's flag only if the operation cannot avoid that consequence.

use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};

use super::fleet::{EXTERNAL, Fleet};
use super::outcome::Difference;
use super::schema::{self, Change, OWNER};
use super::sequence::Operation::{self, *};
use super::server::{execute, psql};
use super::subject::{QUOTA_BYTES, Subject, write_file};
use crate::fixture::loss::back_up;
use crate::fixture::{list, wait};

/// The server's administrator gives a database this setting after its adoption.
const LATER_SETTING: &str = "bytea_output=escape";
/// The administrator also resets this one, which the registry has recorded at the adoption.
const RESET_SETTING: &str = "intervalstyle";

impl Subject {
    /// Performs operations until the sequence ends, fails or reaches a barrier.
    pub fn advance(&mut self, fleet: &Fleet) {
        while let Some(operation) = self.next().filter(|next| !Operation::BARRIERS.contains(next)) {
            self.planned.remove(0);
            let began = Instant::now();
            let mut of_copy = Vec::new();
            let result = self.perform(fleet, operation, &mut of_copy);
            self.conclude(fleet, operation, result);
            self.outcome.differences.extend(of_copy);
            self.timings.push((operation, began.elapsed()));
        }
    }

    /// Deletes a tenant that the test has no more use for.
    pub fn discard(fleet: &Fleet, slug: &str) -> Result<()> {
        fleet.user.ok(&format!("tenant delete {slug} --confirm {slug} --no-backup")).map(drop)
    }

    /// The flag for an operation after which the last restore can no longer be undone.
    pub fn backup_loss(&self) -> &'static str {
        flag(self.state.has_replaced, " --accept-backup-loss")
    }

    fn perform(&mut self, fleet: &Fleet, operation: Operation, of_copy: &mut Vec<Difference>) -> Result<()> {
        let reeve = |words: String| fleet.user.ok(&words).map(drop);
        let (name, slug) = (self.name.clone(), self.slug.clone());
        let [first, second] = &fleet.groups;
        let behind = flag(version(&self.changes) < self.files || self.state.is_tool_ahead, " --keep-version");
        match operation {
            Create => {
                reeve(format!(
                    "tenant create {slug} --region local --zone {first} --channel {name} --locale vi-VN"
                ))?;
            }
            Adopt => {
                reeve(format!("tenant adopt {name} --channel {name}"))?;
                fleet.external.set(&name, LATER_SETTING)?;
                fleet.twins.set(&name, LATER_SETTING)?;
                fleet.external.reset(&name, RESET_SETTING)?;
                fleet.twins.reset(&name, RESET_SETTING)?;
            }
            Import | ImportFollowing => {
                let (zone, follow) = if operation == Import { (second, "") } else { (first, " --follow") };
                let source = fleet.external.url(OWNER, &name);
                reeve(format!(
                    "tenant import {slug} --from {source} --region local --zone {zone} --channel {name}{follow}"
                ))?;
            }
            // The comparison has just used the old logins.
            Seal => reeve(format!("tenant seal {slug} --force"))?,
            Release => {
                if self.state.has_replaced {
                    reeve(format!("restore discard {slug} --confirm {slug}"))?;
                }
                reeve(format!("tenant release {slug}"))?;
            }
            Deploy => {
                self.push_file(fleet)?;
                execute(&fleet.external.url(OWNER, &name), &self.pending())?;
                self.migrate_twin(fleet)?;
            }
            Rollout => {
                self.push_file(fleet)?;
                // The comparisons count as traffic, which a rollout would watch for 30 seconds.
                reeve(format!("rollout start {name} --soak 0s"))?;
                self.migrate_twin(fleet)?;
            }
            Restore => {
                let backup = (back_up(fleet.user, &slug)?, self.changes.clone());
                execute(&fleet.url(&slug)?, &schema::write(self.next_rows()))?;
                self.restore(fleet, &format!("{slug} --backup {}", backup.0), backup.1)?;
            }
            RestoreFirst => {
                let (id, changes) = self.first_backup.clone().context("no first backup")?;
                self.restore(fleet, &format!("{slug} --backup {id}"), changes)?;
            }
            Undo => self.restore(fleet, &format!("undo {slug}"), self.replaced.clone())?,
            Copy | TryCopy => {
                let copy = format!("{name}-{}", self.last_rows);
                reeve(format!("restore {slug} --backup {} --as {copy}", back_up(fleet.user, &slug)?))?;
                if operation == Copy {
                    reeve(format!("tenant go-live {copy} --confirm {copy}{behind}"))?;
                    Subject::discard(fleet, &std::mem::replace(&mut self.slug, copy))?;
                } else {
                    *of_copy = self.compare_copy(fleet, &copy)?;
                    Subject::discard(fleet, &copy)?;
                }
            }
            Undelete => {
                reeve(format!("tenant delete {slug} --confirm {slug}{}", self.backup_loss()))?;
                reeve(format!("tenant undelete {slug}{behind}"))?;
            }
            Move | MoveOffline => {
                let to = if self.group == *second { first } else { second };
                let offline = flag(operation == MoveOffline, " --offline");
                reeve(format!("tenant move {slug} --to {to}{offline}{}", self.backup_loss()))?;
            }
            MoveOut => {
                let no_pitr = flag(fleet.archives, " --allow-no-pitr");
                reeve(format!("tenant move {slug} --to {EXTERNAL}{no_pitr}{}", self.backup_loss()))?;
            }
            Rehearse => self.rehearse(fleet)?,
            Repair if fleet.archives => self.delete_and_repair(fleet)?,
            // Without a WAL archive, the tenant has no past to repair from.
            Repair => {}
            Failover | Recover | Upgrade | TakeOver | GiveBack => bail!("{operation:?} is a barrier"),
        }
        if matches!(operation, Create | Adopt | Import | ImportFollowing) {
            reeve(format!("tenant set {slug} --quota {}GiB", QUOTA_BYTES >> 30))?;
        }
        let mut under_this_id = self.planned.iter().take_while(|next| !next.gives_new_id());
        if operation.gives_new_id() && under_this_id.any(|next| *next == RestoreFirst) {
            self.first_backup = Some((back_up(fleet.user, &self.slug)?, self.changes.clone()));
        }
        Ok(())
    }

    /// Runs `reeve restore` with these words, after which the tenant should have the contents that `changes` lead to.
    fn restore(&mut self, fleet: &Fleet, words: &str, changes: Vec<Change>) -> Result<()> {
        let older = flag(version(&changes) < version(&self.changes), " --keep-version");
        fleet.user.ok(&format!("restore {words} --confirm {}{older}", self.slug))?;
        self.replaced = std::mem::replace(&mut self.changes, changes);
        fleet.twins.rebuild(&self.name, self.origin(), &self.changes)
    }

    /// The new file would change the tenant's rows, tables and history if it ran there.
    fn rehearse(&self, fleet: &Fleet) -> Result<()> {
        let (name, slug, new) = (&self.name, &self.slug, self.files + 1);
        let branch = format!("{name}-branch");
        (1..=new).try_for_each(|number| write_file(fleet, &branch, number))?;
        back_up(fleet.user, slug)?;
        let report = fleet.user.ok(&format!("schema rehearse {name} {branch} --tenant {slug} -o json"))?;
        ensure!(report.contains(&schema::file_name(new)), "the new file did not run: {report}");
        Ok(())
    }

    /// Row security keeps the application from deleting the secret charts, so the repair must find that they exist.
    fn delete_and_repair(&self, fleet: &Fleet) -> Result<()> {
        let (slug, url) = (&self.slug, fleet.url(&self.slug)?);
        wait("a restore window up to the present", || {
            let window = fleet.user.json(&format!("backup ls {slug}"))?["summary"]["window"].take();
            ensure!(window["closed_reason"] == "" && list(&window["ranges"]).next().is_some(), "{window}");
            Ok(())
        })?;
        let time = String::from_utf8(psql(&url, "SELECT to_json(now()) #>> '{}';")?.stdout)?;
        execute(&url, "DELETE FROM patient; DELETE FROM chart;")?;
        for table in ["patient", "chart"] {
            fleet.user.ok(&format!(
                "repair {slug} --time {} --table {table} --where true --reason test --confirm {slug} \
                --undo-file {slug}-{}-{table}.json",
                time.trim(),
                self.last_rows
            ))?;
        }
        Ok(())
    }

    /// The script with which the team's tool applies the files that the database lacks.
    fn pending(&self) -> String {
        (version(&self.changes) + 1..=self.files).map(schema::deploy).collect()
    }

    fn migrate_twin(&mut self, fleet: &Fleet) -> Result<()> {
        execute(&fleet.twins.url(OWNER, &self.name), &self.pending())?;
        self.changes.extend((version(&self.changes) + 1..=self.files).map(Change::File));
        Ok(())
    }
}

pub fn flag(is_needed: bool, flag: &'static str) -> &'static str {
    if is_needed { flag } else { "" }
}

fn version(changes: &[Change]) -> u32 {
    changes.iter().filter(|change| matches!(change, Change::File(_))).count() as u32
}
