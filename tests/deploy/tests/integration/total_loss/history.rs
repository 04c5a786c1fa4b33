//! Plays a random history, and records every state that each tenant has had.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::fleet::{Fleet, GROUPS};
use crate::fixture::{loss, wait};

#[derive(Debug)]
pub struct Tenant {
    pub slug: String,
    pub states: Vec<State>,
    /// The last of `states` that the test has seen reach the store. Later ones may have reached it too.
    pub stored: Option<usize>,
    /// Whether the test has seen a backup of the registry that is newer than the tenant.
    pub is_registered: bool,
    pub fate: Fate,
    group: usize,
    /// Each backup's id, and its position in `states`.
    backups: Vec<(String, usize)>,
    /// The position in `states` of the last restore.
    restored: Option<usize>,
}

#[derive(Debug)]
pub struct State {
    pub rows: BTreeSet<u32>,
    /// `None` if the machines were lost before the command returned.
    pub acknowledged: Option<SystemTime>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Alive,
    BeingDeleted,
    Deleted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Write,
    Backup,
    Restore,
    Move,
    MoveOffline,
    Create,
    Delete,
    Archive,
}

use Action::{Archive, Backup, Create, Delete, Move, MoveOffline, Restore, Write};

const ACTIONS: [Action; 14] = [
    Write,
    Write,
    Write,
    Write,
    Backup,
    Backup,
    Restore,
    Restore,
    Move,
    MoveOffline,
    Create,
    Delete,
    Archive,
    Archive,
];
const INTERRUPTED: [Action; 7] = [Write, Backup, Restore, Move, MoveOffline, Create, Delete];

pub struct History<'a> {
    pub tenants: Vec<Tenant>,
    pub log: Vec<String>,
    fleet: &'a Fleet<'a>,
    rng: StdRng,
    last_number: u32,
}

impl<'a> History<'a> {
    pub fn new(seed: u64, fleet: &'a Fleet<'a>) -> History<'a> {
        History {
            tenants: Vec::new(),
            log: Vec::new(),
            fleet,
            rng: StdRng::seed_from_u64(seed),
            last_number: 0,
        }
    }

    /// Ends with the loss of every machine, in the middle of a last action.
    pub fn play(&mut self) -> Result<()> {
        for action in [Create, Write, Backup, Create, Write] {
            self.act(action, self.tenants.len().saturating_sub(1))?;
        }
        for _ in 0..self.rng.random_range(5..14) {
            let (action, index) = self.choose(&ACTIONS);
            self.act(action, index)?;
        }
        let (action, index) = self.choose(&INTERRUPTED);
        let (words, _) = self.begin(action, index)?;
        let mut running =
            self.fleet.user.command(&words)?.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        for (group, (name, _)) in GROUPS.iter().enumerate() {
            std::thread::sleep(Duration::from_millis(self.rng.random_range(0..900)));
            if self.rng.random() {
                self.log.push(format!("meanwhile Archive {name}"));
                self.archive(group)?;
            }
        }
        self.note_registry_backup()?;
        self.fleet.power_off()?;
        running.kill()?;
        running.wait()?;
        Ok(())
    }

    /// Chooses an action that is possible, and its tenant.
    fn choose(&mut self, actions: &[Action]) -> (Action, usize) {
        let alive: Vec<usize> =
            (0..self.tenants.len()).filter(|one| self.tenants[*one].fate == Fate::Alive).collect();
        loop {
            let (action, index) =
                (actions[self.rng.random_range(0..actions.len())], alive.choose(&mut self.rng));
            match (action, index.copied().unwrap_or_default()) {
                (Delete, _) if alive.len() == 1 => {}
                (Restore, index) if self.tenants[index].backups.is_empty() => {}
                chosen => return chosen,
            }
        }
    }

    fn act(&mut self, action: Action, index: usize) -> Result<()> {
        if action == Archive {
            let group = self.rng.random_range(0..GROUPS.len());
            self.log.push(format!("Archive {}", GROUPS[group].0));
            return self.archive(group);
        }
        let (words, index) = self.begin(action, index)?;
        let tenant = &mut self.tenants[index];
        let last = tenant.states.len() - 1;
        if action == Backup {
            tenant.backups.push((loss::back_up(self.fleet.user, &tenant.slug)?, last));
        } else {
            self.fleet.user.ok(&words)?;
        }
        tenant.states[last].acknowledged.get_or_insert_with(SystemTime::now);
        match action {
            // A move passes through a backup.
            Backup | Move | MoveOffline => tenant.stored = Some(last),
            Restore => tenant.restored = Some(last),
            Delete => tenant.fate = Fate::Deleted,
            Write | Create | Archive => {}
        }
        if matches!(action, Create | Move | MoveOffline) {
            tenant.group = self.fleet.group_of(&tenant.slug)?;
        }
        Ok(())
    }

    /// Records what an action may lead to. Returns the action's command, and its tenant.
    fn begin(&mut self, action: Action, mut index: usize) -> Result<(String, usize)> {
        if action == Create {
            index = self.tenants.len();
            self.tenants.push(Tenant {
                slug: format!("clinic-{index}"),
                states: vec![State { rows: BTreeSet::new(), acknowledged: None }],
                stored: None,
                is_registered: false,
                fate: Fate::Alive,
                group: 0,
                backups: Vec::new(),
                restored: None,
            });
        }
        // A tenant that no backup of the registry has is reclaimed from one WAL archive, and only that is promised.
        if matches!(action, Backup | Restore | Move | MoveOffline) {
            wait("a backup of the registry with the tenant", || {
                self.note_registry_backup()?;
                ensure!(self.tenants[index].is_registered);
                Ok(())
            })?;
        }
        let tenant = &mut self.tenants[index];
        let (slug, other) = (tenant.slug.clone(), GROUPS[1 - tenant.group].0);
        self.log.push(format!("{action:?} {slug}"));
        let mut rows = tenant.states.last().map(|state| state.rows.clone()).unwrap_or_default();
        let words = match action {
            Write => {
                self.last_number += 1;
                rows.insert(self.last_number);
                // `User::command` splits at spaces.
                format!(
                    "psql {slug} -- -v ON_ERROR_STOP=1 -c INSERT\tINTO\tpatient\tVALUES({})",
                    self.last_number
                )
            }
            Restore => {
                let (backup, position) = &tenant.backups[self.rng.random_range(0..tenant.backups.len())];
                rows.clone_from(&tenant.states[*position].rows);
                format!("restore {slug} --backup {backup} --confirm {slug}")
            }
            Backup | Archive => format!("backup create {slug}"),
            Move => format!("tenant move {slug} --to {other} --accept-backup-loss"),
            MoveOffline => format!("tenant move {slug} --to {other} --offline --accept-backup-loss"),
            Create => format!("tenant create {slug} --region local --channel app --domain {slug}.example"),
            Delete => {
                tenant.fate = Fate::BeingDeleted;
                format!("tenant delete {slug} --confirm {slug} --accept-backup-loss")
            }
        };
        if matches!(action, Write | Restore) {
            tenant.states.push(State { rows, acknowledged: None });
        }
        Ok((words, index))
    }

    fn archive(&mut self, group: usize) -> Result<()> {
        let (name, folder) = GROUPS[group];
        loss::archive(self.fleet.user, name, folder)?;
        for tenant in self.tenants.iter_mut().filter(|tenant| tenant.group == group) {
            let acknowledged = tenant.states.iter().rposition(|state| state.acknowledged.is_some());
            tenant.stored = tenant.stored.max(acknowledged);
        }
        Ok(())
    }

    /// A restore has reached the store once the registry's backup records it, because its backup is there already.
    fn note_registry_backup(&mut self) -> Result<()> {
        let saved = loss::registry_saved(self.fleet.user)?;
        for tenant in &mut self.tenants {
            let is_saved =
                |position: &usize| tenant.states[*position].acknowledged.is_some_and(|at| at < saved);
            tenant.is_registered |= is_saved(&0);
            tenant.stored = tenant.stored.max(tenant.restored.filter(is_saved));
        }
        Ok(())
    }
}
