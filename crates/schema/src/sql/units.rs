//! Some scripts are not wrapped in one transaction. This module splits such a script into units that commit separately.

use super::keywords::KeywordMatcher;
use super::lexer::{Class, Lexer, Token};
use super::{Script, Statement};

/// How many leading tokens are read to classify a statement.
const LEADING_WORDS: usize = 24;

/// One statement, or one `BEGIN ... COMMIT` block of the script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unit<'a> {
    /// The script's own `BEGIN` statement, including any transaction modes such as an isolation level.
    pub begin: Option<&'a str>,
    /// The unit's statements, excluding the statements that begin and end the block.
    pub statements: &'a [Statement],
    /// The block ends in `ROLLBACK`.
    pub rolls_back: bool,
}

/// The effect of interrupting a statement that cannot run in a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Interruption {
    /// `CREATE INDEX CONCURRENTLY` may leave an invalid index on `table`. The table's name is spelled as in the
    /// statement.
    CreateIndex { table: String },
    /// `DROP INDEX CONCURRENTLY` can be repeated, unless the index is gone already.
    DropIndex,
    /// `REINDEX CONCURRENTLY` may leave invalid copies of indexes, and can be repeated.
    Reindex,
    /// `VACUUM` and similar statements can be repeated.
    Harmless,
    /// The statement may have committed part of its work.
    Unknown,
}

enum Control {
    Begin,
    End { rolls_back: bool, chains: bool },
}

impl Script {
    /// The units in order. A `COMMIT` outside a block is left out.
    pub fn units(&self) -> Vec<Unit<'_>> {
        let mut units = Vec::new();
        let mut block: Option<(&str, usize)> = None;
        for (at, statement) in self.statements.iter().enumerate() {
            match (statement.control(), block) {
                (Some(Control::Begin), None) => block = Some((&statement.sql, at + 1)),
                (Some(Control::End { rolls_back, chains }), Some((begin, first))) => {
                    units.push(Unit {
                        begin: Some(begin),
                        statements: &self.statements[first..at],
                        rolls_back,
                    });
                    block = chains.then_some((begin, at + 1));
                }
                (None, None) => units.push(Unit {
                    begin: None,
                    statements: std::slice::from_ref(statement),
                    rolls_back: false,
                }),
                (Some(Control::End { .. }), None) | (Some(Control::Begin) | None, Some(_)) => {}
            }
        }
        units
    }
}

impl Statement {
    /// Whether the statement only changes a session setting. When a script is resumed, such statements have to run
    /// again.
    pub fn is_setting(&self) -> bool {
        let tokens = self.leading_words();
        let words = KeywordMatcher(&tokens);
        let calls_set_config = words
            .after(&["select"])
            .is_some_and(|rest| rest.skip(&["pg_catalog", "."]).starts(&["set_config", "("]));
        calls_set_config || words.after_any(&["set", "reset"]).is_some()
    }

    pub(crate) fn sets_transaction(&self) -> bool {
        KeywordMatcher(&self.leading_words()).starts(&["set", "transaction"])
    }

    /// The name in a plain `CREATE SCHEMA name`.
    pub fn created_schema(&self) -> Option<String> {
        let tokens = self.leading_words();
        let (name, rest) = KeywordMatcher(&tokens).after(&["create", "schema"])?.value()?;
        (rest.0.is_empty() || rest.after(&["authorization"]).is_some_and(|role| role.0.len() == 1))
            .then_some(name)
    }

    /// Whether the statement's first word is one of `verbs`.
    pub fn has_verb(&self, verbs: &[&str]) -> bool {
        KeywordMatcher(&self.leading_words()).after_any(verbs).is_some()
    }

    /// Whether the statement is `CREATE TABLE ... AS`.
    pub fn creates_table_from_query(&self) -> bool {
        let tokens = self.leading_words();
        let object = KeywordMatcher(&tokens).after(&["create"]);
        let rest = object.and_then(|rest| {
            rest.skip_any(&["temp", "temporary", "unlogged"]).after(&["table"])?.find(&["as"])
        });
        rest.is_some_and(|query| query.skip(&["("]).after_any(&["select", "table", "with"]).is_some())
    }

    /// Whether the statement defines a routine or fills a materialized view. Such an object stores a query that can
    /// run again later with the privileges of the object's owner.
    pub fn stores_query(&self) -> bool {
        let tokens = self.leading_words();
        let words = KeywordMatcher(&tokens);
        words.creates_routine() || words.starts(&["refresh"]) || words.starts(&["create", "materialized"])
    }

    /// Whether the statement creates, alters or drops an object.
    pub fn is_definition(&self) -> bool {
        let tokens = self.leading_words();
        let verb = KeywordMatcher(&tokens).after_any(&["create", "alter", "drop"]);
        verb.is_some()
    }

    /// The effect of interrupting the statement while it runs outside a transaction.
    pub fn interruption(&self) -> Interruption {
        let tokens = self.leading_words();
        let words = KeywordMatcher(&tokens);
        let index = words
            .after(&["create"])
            .and_then(|rest| rest.skip(&["unique"]).after(&["index", "concurrently"]));
        if let Some(table) = index.and_then(|rest| rest.find(&["on"])) {
            let table = qualified_name(table.skip(&["only"]));
            return Interruption::CreateIndex { table };
        }
        if words.starts(&["drop", "index", "concurrently"]) {
            Interruption::DropIndex
        } else if words.starts(&["reindex"]) && words.has(&["concurrently"]) {
            Interruption::Reindex
        } else if words.after_any(&["vacuum", "cluster", "reindex", "discard"]).is_some() {
            Interruption::Harmless
        } else {
            Interruption::Unknown
        }
    }

    fn control(&self) -> Option<Control> {
        let tokens = self.leading_words();
        let words = KeywordMatcher(&tokens);
        if words.starts(&["begin"]) || words.starts(&["start", "transaction"]) {
            return Some(Control::Begin);
        }
        let rest = words.after_any(&["commit", "end", "rollback", "abort"])?;
        (!rest.has(&["to"])).then(|| Control::End {
            rolls_back: words.after_any(&["rollback", "abort"]).is_some(),
            chains: rest.has(&["and", "chain"]),
        })
    }

    fn leading_words(&self) -> Vec<Token<'_>> {
        let words = Lexer::new(&self.sql).filter(|token| token.class != Class::Comment);
        words.take(LEADING_WORDS).collect()
    }
}

/// The name at the start of `words`, including its schema and quotes.
pub(super) fn qualified_name(words: KeywordMatcher<'_>) -> String {
    let mut name = String::new();
    for pair in words.0.chunks(2) {
        name.push_str(pair[0].text);
        if !pair.get(1).is_some_and(|next| next.is(".")) {
            break;
        }
        name.push('.');
    }
    name
}
