//! Recognizes the statements with which `pg_dump --clean` drops a dump's objects before it creates them.

use std::collections::BTreeSet;

use super::keywords::KeywordMatcher;
use super::lint::outer_tokens;
use super::{Action, Script, Statement};

/// Whether `--clean` writes such a statement. It first replaces a view in a cycle by one that selects only nulls.
pub(super) fn is_cleanup(words: KeywordMatcher<'_>) -> bool {
    let drops = words.starts(&["drop"]) || (words.starts(&["alter"]) && words.has(&["drop"]));
    (drops && !words.has(&["cascade"]))
        || (words.starts(&["create", "or", "replace", "view"]) && words.has(&["as", "select", "null"]))
        || words.starts(&["select", "pg_catalog", ".", "lo_unlink"])
}

impl Script {
    /// Adapts a channel's first version, which runs in a new database, so that it has the same effect with and without
    /// `--clean`. This needs none of pg_dump's comments.
    ///
    /// Reeve creates some schemas and extensions in advance. So one that the script creates again is not dropped. The
    /// other statements still run, because the history table or the bootstrap file's objects may be in the way, but
    /// they may fail.
    pub fn expect_new_database(&mut self) {
        let length = self.cleanup_length();
        if length == 0 {
            return;
        }
        let mut rest = self.statements.split_off(length);
        let created: BTreeSet<Container> = rest.iter().filter_map(created_container).collect();
        let mut kept = BTreeSet::new();
        self.statements.retain_mut(|statement| {
            if let Some(container) = dropped_container(statement).filter(|one| created.contains(one)) {
                kept.insert(container);
                return false;
            }
            if !statement.is_setting() {
                statement.action = Action::Optional;
            }
            true
        });
        for statement in &mut rest {
            if statement.created_schema().is_some_and(|name| kept.contains(&Container::Schema(name))) {
                statement.action = Action::Optional;
            }
        }
        self.statements.append(&mut rest);
    }

    /// How many statements at the start are those of `--clean`, or settings. 0 unless a `CREATE` follows them.
    pub(crate) fn cleanup_length(&self) -> usize {
        let cleans = |statement: &Statement| is_cleanup(KeywordMatcher(&outer_tokens(statement)));
        let may_clean = |one: &Statement| one.has_verb(&["drop", "alter", "create", "select"]) && cleans(one);
        let length = self.statements.iter().take_while(|one| one.is_setting() || may_clean(one)).count();
        if self.statements[length..].iter().any(|one| one.has_verb(&["create"])) { length } else { 0 }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Container {
    Schema(String),
    Extension(String),
}

fn created_container(statement: &Statement) -> Option<Container> {
    match &statement.action {
        Action::CreateExtension(extension) => Some(Container::Extension(extension.name.clone())),
        _ => statement.created_schema().map(Container::Schema),
    }
}

fn dropped_container(statement: &Statement) -> Option<Container> {
    let tokens = outer_tokens(statement);
    let words = KeywordMatcher(&tokens).after(&["drop"])?;
    let (name, rest) = words.after_any(&["schema", "extension"])?.skip(&["if", "exists"]).value()?;
    let container =
        if words.starts(&["schema"]) { Container::Schema(name) } else { Container::Extension(name) };
    rest.0.is_empty().then_some(container)
}
