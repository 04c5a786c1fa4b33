//! Warns about statements that lock or rewrite a table, drop data, or break the application code that is deployed.
//!
//! The Squawk linter finds most of these statements. This module adds checks where Squawk has no rule.

use std::collections::BTreeSet;
use std::fmt;

use squawk_linter::Rule;

use super::keywords::KeywordMatcher;
use super::lexer::{Class, Lexer, Token};
use super::units::qualified_name;
use super::{Script, Statement, squawk};
use crate::File;

/// A statement above this size is assumed to be bulk data and is skipped, unless it is DDL.
const STATEMENT_BYTES_MAX: usize = 64 << 10;

/// What a statement does to a database that is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Harm {
    DropsData,
    RewritesTable,
    LocksTable,
    BreaksClients,
    /// The statement is too long or too deeply nested to check.
    NotChecked,
}

/// One harmful statement. It displays as `FILE:LINE: what it does; what to do instead (rule)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    pub path: String,
    pub line: u32,
    pub harm: Harm,
    /// The rule's name, as used in a `-- squawk-ignore` comment.
    pub rule: String,
    pub message: &'static str,
}

/// The Squawk rules that Reeve uses. If a statement breaks several rules with the same [`Harm`], only the rule that
/// comes first in this list is reported.
const SQUAWK_RULES: [(Rule, Harm, &str); 18] = [
    (
        Rule::BanDropTable,
        Harm::DropsData,
        "drops a table with its data; first deploy code that no longer uses the table",
    ),
    (
        Rule::BanDropColumn,
        Harm::DropsData,
        "drops a column with its data; first deploy code that no longer uses the column",
    ),
    (
        Rule::BanDropSchema,
        Harm::DropsData,
        "drops a schema, and with CASCADE its tables; first deploy code that no longer uses the schema",
    ),
    (
        Rule::ChangingColumnType,
        Harm::RewritesTable,
        "most type changes rewrite the table, blocking reads and writes; add a new column, backfill it and drop the old one later",
    ),
    (
        Rule::AddingFieldWithDefault,
        Harm::RewritesTable,
        "a generated column or a volatile default rewrites the table, blocking reads and writes; \
         add a plain column, then set the default and backfill",
    ),
    (
        Rule::RequireConcurrentIndexCreation,
        Harm::LocksTable,
        "blocks writes until the index is built; use CREATE INDEX CONCURRENTLY",
    ),
    (
        Rule::RequireConcurrentIndexDeletion,
        Harm::LocksTable,
        "blocks reads and writes until the migration commits; use DROP INDEX CONCURRENTLY",
    ),
    (
        Rule::RequireConcurrentReindex,
        Harm::LocksTable,
        "blocks writes until the index is rebuilt; use REINDEX CONCURRENTLY",
    ),
    (
        Rule::RequireConcurrentPartitionDetach,
        Harm::LocksTable,
        "blocks reads and writes of the parent table; use DETACH PARTITION CONCURRENTLY",
    ),
    (
        Rule::AddingSerialPrimaryKeyField,
        Harm::LocksTable,
        "blocks reads and writes until the index is built; build it CONCURRENTLY, then add the key USING INDEX",
    ),
    (
        Rule::DisallowedUniqueConstraint,
        Harm::LocksTable,
        "blocks reads and writes until the index is built; use CREATE UNIQUE INDEX CONCURRENTLY",
    ),
    (
        Rule::AddingForeignKeyConstraint,
        Harm::LocksTable,
        "blocks writes to both tables while rows are checked; add the key NOT VALID, and validate it in a later migration",
    ),
    (
        Rule::ConstraintMissingNotValid,
        Harm::LocksTable,
        "locks the table while every row is checked; add the constraint NOT VALID, and validate it in a later migration",
    ),
    (
        Rule::AddingNotNullableField,
        Harm::LocksTable,
        "blocks reads and writes while every row is checked; validate a CHECK (column IS NOT NULL) first",
    ),
    (
        Rule::BanAlterDomainWithAddConstraint,
        Harm::LocksTable,
        "blocks writes to every table that uses the domain while rows are checked; add the constraint to the tables instead",
    ),
    (
        Rule::AddingRequiredField,
        Harm::BreaksClients,
        "a NOT NULL column without a default fails on a table with rows; give it a default, or allow NULL",
    ),
    (
        Rule::RenamingColumn,
        Harm::BreaksClients,
        "running code still uses the old name; add a new column, and drop the old one later",
    ),
    (
        Rule::RenamingTable,
        Harm::BreaksClients,
        "running code still uses the old name; keep a view under that name until that code is replaced",
    ),
];

const NOT_CHECKED: (&str, Harm, &str) = (
    "not-checked",
    Harm::NotChecked,
    "not checked for locks and lost data, because it is too long or too deeply nested; review it yourself",
);

/// Checks one script of a file. Changes to a table that the script itself creates get no warning, because that table
/// is empty.
pub fn lint(file: &File, script: &Script) -> Vec<Warning> {
    let source = file.text().unwrap_or_default();
    let lines: Vec<&str> = source.lines().collect();
    let mut created = BTreeSet::new();
    let mut checked = Vec::new();
    let is_read = |one: &&Statement| one.sql.len() <= STATEMENT_BYTES_MAX || squawk::has_rules_for(one);
    for statement in script.statements.iter().filter(is_read) {
        let tokens = outer_tokens(statement);
        let words = KeywordMatcher(&tokens);
        if let Some(table) = created_table(words) {
            created.insert(table);
        } else if changed_table(words).is_none_or(|table| !created.contains(&table)) {
            checked.push((statement, own_rule(words)));
        }
    }
    let statements: Vec<&Statement> = checked.iter().map(|(statement, _)| *statement).collect();
    let rules = SQUAWK_RULES.map(|(rule, ..)| rule);
    let findings = squawk::check(&statements, &rules, script.in_transaction);

    let mut warnings = Vec::new();
    for (index, (statement, own)) in checked.into_iter().enumerate() {
        let found =
            SQUAWK_RULES.iter().filter(|(rule, ..)| findings.violations.contains(&(index, rule.to_string())));
        let found = found.map(|(rule, harm, message)| (rule.to_string(), *harm, *message));
        let unchecked = findings.unchecked.contains(&index).then_some(NOT_CHECKED);
        let own = own.or(unchecked).map(|(rule, harm, message)| (rule.to_owned(), harm, message));
        let mut harms = BTreeSet::new();
        for (rule, harm, message) in own.into_iter().chain(found) {
            if harms.insert(harm) && !is_ignored(&lines, statement, &rule) {
                warnings.push(Warning { path: file.path.clone(), line: statement.line, harm, rule, message });
            }
        }
    }
    warnings
}

fn own_rule(words: KeywordMatcher<'_>) -> Option<(&'static str, Harm, &'static str)> {
    let alters = words.starts(&["alter", "table"]);
    let has_any = |all: &[&[&str]]| all.iter().any(|keywords| words.has(keywords));
    if words.starts(&["truncate"]) || (words.starts(&["delete"]) && !words.has(&["where"])) {
        let message = "deletes every row of the table; only a restore brings them back";
        Some(("delete-all-rows", Harm::DropsData, message))
    } else if words.starts(&["drop"])
        && words.has(&["cascade"])
        && has_any(&[&["drop", "type"], &["drop", "domain"], &["drop", "extension"]])
    {
        let message =
            "CASCADE also drops the columns of this type with their data; drop each dependent object by name";
        Some(("drop-cascade", Harm::DropsData, message))
    } else if words.starts(&["cluster"])
        || (words.starts(&["vacuum"]) && words.has(&["full"]))
        || (alters && has_any(&[&["set", "logged"], &["set", "unlogged"], &["set", "tablespace"]]))
    {
        let message = "rewrites the table, blocking reads and writes; run it while the tenant is idle";
        Some(("rewrite-table", Harm::RewritesTable, message))
    } else if alters && words.has(&["add"]) && has_serial_type(words) {
        let message = "a serial column rewrites the table, blocking reads and writes; \
                       add a plain column, then set the default and backfill";
        Some(("adding-serial-column", Harm::RewritesTable, message))
    } else if words.starts(&["update"]) && !words.has(&["where"]) {
        let message = "locks every row until the transaction commits; \
             update in a DO block that commits after each batch";
        Some(("update-all-rows", Harm::LocksTable, message))
    } else if words.starts(&["lock"]) {
        let message = "locks the table until the migration commits; keep the rest of the file short";
        Some(("lock-table", Harm::LocksTable, message))
    } else if words.starts(&["refresh", "materialized", "view"]) && !words.has(&["concurrently"]) {
        let message = "blocks reads of the view until it is refreshed; use CONCURRENTLY";
        Some(("require-concurrent-refresh", Harm::LocksTable, message))
    } else {
        None
    }
}

/// Whether a serial type is used. `serial` after ADD or COLUMN is a column's name, not a type.
fn has_serial_type(words: KeywordMatcher<'_>) -> bool {
    words.0.windows(2).any(|pair| {
        ["serial", "bigserial", "smallserial"].iter().any(|name| pair[1].is(name))
            && !["add", "column", "exists", "table", "."].iter().any(|word| pair[0].is(word))
    })
}

fn created_table(words: KeywordMatcher<'_>) -> Option<String> {
    let rest = words.after(&["create"])?.skip_any(&["unlogged", "temp", "temporary"]);
    let rest = rest.after(&["table"]).or(rest.after(&["materialized", "view"]))?;
    Some(table_key(rest.skip(&["if", "not", "exists"])))
}

fn changed_table(words: KeywordMatcher<'_>) -> Option<String> {
    let indexed = || words.after(&["create"])?.skip(&["unique"]).after(&["index"])?.find(&["on"]);
    let verbs: [&[&str]; 5] = [
        &["alter", "table"],
        &["drop", "table"],
        &["update"],
        &["delete", "from"],
        &["refresh", "materialized", "view"],
    ];
    let rest = verbs.iter().find_map(|verb| words.after(verb)).or_else(indexed)?;
    // Return `None` for a DROP of several tables, so that it is always checked. Even if the script created the first
    // table, another table in the list may hold data.
    let is_list = words.starts(&["drop"]) && words.has(&[","]);
    (!is_list).then(|| table_key(rest.skip(&["if", "exists"]).skip(&["only"])))
}

fn table_key(words: KeywordMatcher<'_>) -> String {
    let name = qualified_name(words).replace('"', "").to_lowercase();
    name.strip_prefix("public.").unwrap_or(&name).to_owned()
}

/// The tokens outside parentheses. For VACUUM, the options in parentheses are included too.
pub(super) fn outer_tokens(statement: &Statement) -> Vec<Token<'_>> {
    let (mut tokens, mut depth): (Vec<Token<'_>>, usize) = (Vec::new(), 0);
    for token in Lexer::new(&statement.sql).filter(|token| token.class != Class::Comment) {
        if depth == 0 || tokens[0].is("vacuum") {
            tokens.push(token);
        }
        depth = (depth + usize::from(token.is("("))).saturating_sub(usize::from(token.is(")")));
    }
    tokens
}

/// Honours Squawk's comments: `-- squawk-ignore [RULE, ...]` above the statement, and `-- squawk-ignore-file` anywhere.
fn is_ignored(lines: &[&str], statement: &Statement, rule: &str) -> bool {
    let ignores = |line: &str, directive: &str| {
        let comment = line.trim().strip_prefix("--").map(str::trim_start);
        let Some(rest) = comment.and_then(|comment| comment.strip_prefix(directive)) else {
            return false;
        };
        let rules = rest.split("--").next().unwrap_or_default();
        rules.trim().is_empty() || rules.split(',').any(|name| name.trim() == rule)
    };
    let before = lines.iter().take(statement.line as usize - 1).rev();
    let mut above = before.take_while(|line| line.trim_start().starts_with("--"));
    above.any(|line| ignores(line, "squawk-ignore"))
        || lines.iter().any(|line| ignores(line, "squawk-ignore-file"))
}

impl Harm {
    /// The harm's name in JSON output.
    pub fn name(self) -> &'static str {
        match self {
            Harm::DropsData => "drops_data",
            Harm::RewritesTable => "rewrites_table",
            Harm::LocksTable => "locks_table",
            Harm::BreaksClients => "breaks_clients",
            Harm::NotChecked => "not_checked",
        }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {} ({})", self.path, self.line, self.message, self.rule)
    }
}
