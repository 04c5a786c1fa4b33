//! Indexes agents' records by subject (a tenant or a group). For each subject, it keeps each agent's newest record.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::agent_record::{Statement, StatementBody, Subject};
use crate::ids::{Revision, TenantId};
use crate::values::Name;

/// The records about each subject, newest first.
pub(super) struct RecordsBySubject<'a> {
    by_subject: BTreeMap<Subject, Vec<&'a Statement>>,
    /// Subjects that have two different records at the same revision.
    forked: BTreeSet<Subject>,
    newest: BTreeMap<Name, Revision>,
}

impl<'a> RecordsBySubject<'a> {
    pub(super) fn of(statements: &'a [Statement]) -> RecordsBySubject<'a> {
        let mut latest: BTreeMap<(Subject, &Name), &Statement> = BTreeMap::new();
        let mut newest: BTreeMap<Name, Revision> = BTreeMap::new();
        let mut versions: BTreeMap<(Subject, Revision), &StatementBody> = BTreeMap::new();
        let mut forked = BTreeSet::new();
        for statement in statements {
            let subject = statement.body.subject();
            let version = versions.entry((subject.clone(), statement.revision)).or_insert(&statement.body);
            // Agents of two releases get the same revision with and without `registered`.
            let common = |body: &StatementBody| body.clone().without_registered();
            if **version != statement.body && common(version) != common(&statement.body) {
                forked.insert(subject.clone());
            }
            let known = newest.entry(statement.agent.clone()).or_default();
            *known = statement.revision.max(*known);
            let kept = latest.entry((subject, &statement.agent)).or_insert(statement);
            if kept.revision < statement.revision {
                *kept = statement;
            }
        }
        let mut by_subject: BTreeMap<Subject, Vec<&Statement>> = BTreeMap::new();
        for ((subject, _), statement) in latest {
            by_subject.entry(subject).or_default().push(statement);
        }
        for all in by_subject.values_mut() {
            all.sort_by_key(|record| {
                let is_full =
                    matches!(&record.body, StatementBody::Hosts(hosted) if hosted.registered.is_some());
                std::cmp::Reverse((record.revision, is_full))
            });
        }
        RecordsBySubject { by_subject, forked, newest }
    }

    /// Each agent's newest record about a subject, newest first.
    pub(super) fn on(&self, subject: &Subject) -> &[&'a Statement] {
        self.by_subject.get(subject).map_or(&[], Vec::as_slice)
    }

    pub(super) fn is_forked(&self, subject: &Subject) -> bool {
        self.forked.contains(subject)
    }

    /// The highest revision among an agent's records.
    pub(super) fn reach_of(&self, agent: &Name) -> Option<Revision> {
        self.newest.get(agent).copied()
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = &Name> {
        self.by_subject.keys().filter_map(|subject| match subject {
            Subject::Group(name) => Some(name),
            Subject::Tenant(_) => None,
        })
    }

    pub(super) fn tenants(&self) -> impl Iterator<Item = &TenantId> {
        self.by_subject.keys().filter_map(|subject| match subject {
            Subject::Tenant(id) => Some(id),
            Subject::Group(_) => None,
        })
    }
}
