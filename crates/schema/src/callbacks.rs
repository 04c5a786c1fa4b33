//! Flyway's SQL callbacks, such as `afterMigrate.sql`. Reeve stores callbacks in the list of repeatable files, and
//! recognises them by their names.

use crate::{Layout, Migration, Statement};

/// When a callback runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Once per migration run, before the first version.
    Start,
    /// In the transaction of each version and repeatable file.
    BeforeEach,
    AfterEach,
    /// Between the versions and the repeatable files.
    AfterVersions,
    End,
}

/// The events, in the order in which Flyway raises them.
const EVENTS: [(&str, Phase); 10] = [
    ("afterConnect", Phase::Start),
    ("beforeValidate", Phase::Start),
    ("afterValidate", Phase::Start),
    ("beforeMigrate", Phase::Start),
    ("beforeEachMigrate", Phase::BeforeEach),
    ("afterEachMigrate", Phase::AfterEach),
    ("afterVersioned", Phase::AfterVersions),
    ("beforeRepeatables", Phase::AfterVersions),
    ("afterMigrateApplied", Phase::End),
    ("afterMigrate", Phase::End),
];

/// The phase in which a callback such as `afterMigrate__grants` runs. `None` if Reeve runs no callback by that name.
pub fn phase(name: &str) -> Option<Phase> {
    order(name).map(|(phase, _)| phase)
}

pub(crate) fn order(name: &str) -> Option<(Phase, usize)> {
    let event = name.rsplit('/').next()?.split("__").next()?;
    let at = EVENTS.iter().position(|(known, _)| *known == event)?;
    Some((EVENTS[at].1, at))
}

/// Adds the statements of the `BeforeEach` and `AfterEach` callbacks to each file, and returns the callbacks of
/// [`Phase::Start`]. The `AfterVersions` and `End` callbacks stay in `repeatables`, in their order.
pub fn arrange(
    layout: Layout,
    versions: &mut [Migration],
    repeatables: &mut Vec<Migration>,
) -> Vec<Migration> {
    if layout != Layout::Flyway {
        return Vec::new();
    }
    let mut take = |wanted: Phase| -> Vec<Migration> {
        let all = std::mem::take(&mut *repeatables).into_iter();
        let (taken, rest): (Vec<_>, Vec<_>) = all.partition(|one| phase(&one.name) == Some(wanted));
        *repeatables = rest;
        taken
    };
    let (start, before, after) = (take(Phase::Start), take(Phase::BeforeEach), take(Phase::AfterEach));
    let files = repeatables.iter_mut().filter(|one| phase(&one.name).is_none());
    for file in versions.iter_mut().chain(files) {
        // In Flyway, a session setting from a `Start` callback stays in effect for the entire run. Reeve resets the
        // session after each file, so repeat those settings in each file.
        let settings = statements(&start, &file.history).filter(Statement::is_setting);
        let before: Vec<Statement> = settings.chain(statements(&before, &file.history)).collect();
        let own = std::mem::take(&mut file.up.statements);
        // SET TRANSACTION has to come first.
        let (modes, rest) = own.split_at(usize::from(own.first().is_some_and(Statement::sets_transaction)));
        file.up.statements = [modes, before.as_slice(), rest].concat();
        file.up.statements.extend(statements(&after, &file.history));
    }
    start
}

fn statements(callbacks: &[Migration], history: &Option<String>) -> impl Iterator<Item = Statement> {
    callbacks.iter().filter(move |callback| callback.history == *history).flat_map(|callback| {
        callback.up.statements.iter().map(move |statement| Statement {
            callback: Some(callback.file.path.clone()),
            ..statement.clone()
        })
    })
}
