//! The steps that make the fleet match the files. Planning does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use reeve_domain::backup::Policy;
use reeve_domain::consequence::{self, Consequence, some_names};
use serde::Serialize;
use serde_json::{Value, json};

use super::Problems;
use super::diff::{self, Difference};
use super::files::Position;
use super::kind::{AnyChange, Change, Kind, Unlisted};
use super::section::Section;
use crate::output::ToJson;

#[derive(Default)]
pub(super) struct Plan {
    /// In the order of their stages.
    pub steps: Vec<Step>,
    pub kept: Vec<Kept>,
    pub not_checked: Vec<String>,
    /// The listed objects that may differ, because the caller may not make the dry run that compares them.
    pub uncompared: Vec<String>,
    /// The keys of the files' sections that the caller may not read.
    pub unread: Vec<&'static str>,
    /// Those that the registry's dry runs cannot find.
    pub consequences: Vec<Consequence>,
    pub problems: Problems,
    /// The number of objects in the files.
    pub listed: usize,
    /// The fleet's backup policy after the plan. A tenant's own policy takes its omitted fields from it.
    pub backup_policy: Policy,
    pub former_backup_policy: Policy,
    /// The channels name them, and the plan of the tenants checks them.
    pub canaries: Vec<Canary>,
    stage: usize,
    /// By the key of each kind that was read: its objects' names, and whether each exists already.
    exists: BTreeMap<&'static str, BTreeMap<String, bool>>,
    /// The keys of the sections that a file has.
    sections: BTreeSet<&'static str>,
}

/// A tenant that a channel's rollouts migrate first.
pub(super) struct Canary {
    pub position: Position,
    pub channel: String,
    /// A slug or an id.
    pub tenant: String,
}

/// A listed object, and the fleet's object of the same name.
pub(super) struct Pair<'a, K> {
    pub position: &'a Position,
    pub wanted: &'a K,
    pub current: Option<&'a K>,
}

/// One change of one object.
pub(super) struct Step {
    pub noun: &'static str,
    pub name: String,
    /// `None` for a removal.
    pub position: Option<Position>,
    pub action: Action,
    pub differences: Vec<Difference>,
    pub not_checked: Vec<String>,
    /// The registry's dry run would fail, because it needs the result of an earlier step.
    pub is_deferred: bool,
    /// The step is checked even without differences, because its dry run may find some.
    pub is_probe: bool,
    pub has_secrets: bool,
    /// The steps of a stage run concurrently, and only if all earlier stages have succeeded.
    pub stage: usize,
    pub change: Box<dyn AnyChange>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    Create,
    Update,
    Remove,
}

/// The objects of one kind that the files lack, and that stay.
#[derive(Clone, Serialize)]
pub(super) struct Kept {
    pub section: &'static str,
    pub names: Vec<String>,
    pub drift: bool,
}

impl<K: Kind> Pair<'_, K> {
    /// A step with all the differences between the two objects.
    pub fn step(&self, change: impl Change) -> Step {
        let action = if self.current.is_some() { Action::Update } else { Action::Create };
        Step {
            position: Some(self.position.clone()),
            differences: diff::between(&self.current.to_json(), &self.wanted.to_json()),
            ..Step::new(self.wanted, action, Box::new(change))
        }
    }
}

impl Step {
    fn new<K: Kind>(object: &K, action: Action, change: Box<dyn AnyChange>) -> Step {
        Step {
            noun: K::NOUN,
            name: object.name(),
            position: None,
            action,
            differences: Vec::new(),
            not_checked: Vec::new(),
            is_deferred: false,
            is_probe: false,
            has_secrets: K::HAS_SECRETS,
            stage: 0,
            change,
        }
    }

    /// A step that changes nothing, and whose dry run finds problems or consequences.
    pub fn check(noun: &'static str, name: String, position: Position, change: impl Change) -> Step {
        Step {
            noun,
            name,
            position: Some(position),
            action: Action::Update,
            differences: Vec::new(),
            not_checked: Vec::new(),
            is_deferred: false,
            is_probe: true,
            has_secrets: false,
            stage: 0,
            change: Box::new(change),
        }
    }

    pub fn subject(&self) -> String {
        format!("{} {}", self.noun, self.name)
    }

    /// Skips the registry's dry run. `until` completes "the registry can check it only when".
    pub fn defer(&mut self, until: impl Display) {
        if !self.differences.is_empty() {
            self.is_deferred = true;
            self.not_checked.push(format!("the registry can check it only when {until}"));
        }
    }
}

impl Plan {
    pub fn of(sections: &[Box<dyn Section>]) -> Plan {
        let mut plan = Plan::default();
        for section in sections {
            section.plan(&mut plan);
        }
        plan.steps.sort_by_key(|step| step.stage);
        let removed = plan.steps.iter().filter(|step| step.action == Action::Remove);
        let removed: Vec<String> = removed.map(Step::subject).collect();
        if !removed.is_empty() {
            let description = format!("objects that the files lack are removed: {}", some_names(removed));
            plan.consequences.push(consequence::Kind::ObjectsRemoved.because(description));
        }
        plan
    }

    /// Adds a step to the current stage, unless the step has nothing to do.
    pub fn add(&mut self, step: Step) {
        if step.is_probe || !step.differences.is_empty() {
            self.steps.push(Step { stage: self.stage, ..step });
        }
    }

    /// Makes the steps that are added from now on wait for the earlier ones.
    pub fn next_stage(&mut self) {
        self.stage += 1;
    }

    pub fn refuse<K: Kind>(&mut self, pair: &Pair<'_, K>, why: impl Display) {
        self.problems.add(pair.position.clone(), format!("{} {}: {why}", K::NOUN, pair.wanted.name()));
    }

    /// Declares that a step refers to an object of this or an earlier section. The step is deferred if the plan creates
    /// that object, and is a problem if the object will not exist.
    pub fn needs(&mut self, step: &mut Step, section: &str, name: &str) {
        match self.exists.get(section).map(|names| names.get(name).copied()) {
            None | Some(Some(true)) => {}
            Some(Some(false)) => step.defer(format!("{name} in {section} exists")),
            Some(None) => {
                step.is_deferred = true;
                let why =
                    format!("{}: neither the files' nor the fleet's {section} have {name}", step.subject());
                if let Some(position) = &step.position {
                    self.problems.add(position.clone(), why);
                }
            }
        }
    }

    /// Whether an earlier section was read, and neither the files nor the fleet have this object.
    pub fn lacks(&self, section: &str, name: &str) -> bool {
        self.exists.get(section).is_some_and(|names| !names.contains_key(name))
    }

    /// The names of the objects of an earlier section that the fleet has now.
    pub fn existing(&self, section: &str) -> Vec<&str> {
        let names = self.exists.get(section).into_iter().flatten();
        names.filter(|(_, exists)| **exists).map(|(name, _)| name.as_str()).collect()
    }

    /// Whether a file has this earlier section.
    pub fn has_section(&self, section: &str) -> bool {
        self.sections.contains(section)
    }

    /// Begins the first stage of a kind.
    pub fn begin<K: Kind>(&mut self, pairs: &[Pair<'_, K>], fleet: &[K]) {
        let listed = pairs.iter().map(|pair| (pair.wanted.name(), pair.current.is_some()));
        self.exists.insert(K::KEY, listed.chain(fleet.iter().map(|one| (one.name(), true))).collect());
        self.listed += pairs.len();
        self.next_stage();
    }

    pub fn add_unlisted<K: Kind>(&mut self, unlisted: BTreeMap<String, &K>, has_section: bool) {
        self.sections.extend(has_section.then_some(K::KEY));
        let mut names = Vec::new();
        for (name, object) in unlisted {
            match object.removal().filter(|_| has_section) {
                // Removals come last, so that a renamed object is replaced without a gap, and in the reverse order of
                // the kinds, so that nothing is removed while it is needed.
                Some(change) => self.steps.push(Step {
                    stage: usize::MAX - self.stage,
                    differences: diff::between(&object.to_json(), &Value::Null),
                    ..Step::new(object, Action::Remove, change)
                }),
                // The fleet always has such an object, so it is worth naming only if it differs from the default.
                None if !K::IS_LIST && object.to_json() == json!({}) => {}
                None => names.push(name),
            }
        }
        let drift = match K::UNLISTED {
            Unlisted::NeverDrift => false,
            Unlisted::DriftInSection => has_section,
            Unlisted::AlwaysDrift => true,
        };
        if !names.is_empty() {
            self.kept.push(Kept { section: K::KEY, names, drift });
        }
    }
}
