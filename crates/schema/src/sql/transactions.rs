//! Decides whether a script can run inside one transaction.

use std::collections::HashSet;

use super::keywords::KeywordMatcher;
use super::lexer::{Class, Lexer};
use super::split::RawStatement;
use super::{Script, Statement};
use crate::Error;

/// Tracks where a script begins and ends transactions, one statement at a time.
#[derive(Default)]
pub(super) struct Transactions {
    /// The line on which the currently open transaction began.
    open: Option<u32>,
    /// How many statements begin or end a transaction.
    controls: usize,
    /// Set if the first statement is a BEGIN. It holds the BEGIN's options, such as an isolation level, and may be
    /// empty.
    leading_begin: Option<String>,
    ends_with_commit: bool,
    /// The script has a COMMIT or ROLLBACK without a matching BEGIN. Such a statement ends the transaction that the
    /// migration tool opened around the script.
    ends_outer: bool,
    needs_autocommit: bool,
    /// Enum values that the script adds. They cannot be used before they are committed.
    new_labels: HashSet<String>,
    /// A later statement seems to use one of `new_labels`.
    uses_new_label: bool,
    /// A statement would fail or have no effect outside a transaction.
    expects_transaction: bool,
    has_committing_procedure: bool,
}

impl Transactions {
    pub(super) fn observe(
        &mut self,
        path: &str,
        statement: &RawStatement<'_>,
        is_first: bool,
    ) -> Result<(), Error> {
        let words = statement.words();
        let noise = ["work", "transaction"];
        self.ends_with_commit = false;
        if let Some(rest) = words.after(&["begin"]).or(words.after(&["start", "transaction"])) {
            self.controls += 1;
            self.open.get_or_insert(statement.line);
            if is_first {
                let modes: Vec<_> = rest.skip_any(&noise).0.iter().map(|token| token.text).collect();
                self.leading_begin = Some(modes.join(" "));
            }
        } else if let Some(rest) = words.after_any(&["commit", "end", "rollback", "abort"])
            && !rest.has(&["to"])
        {
            self.controls += 1;
            self.ends_outer |= self.open.is_none();
            self.open = rest.has(&["and", "chain"]).then_some(statement.line);
            self.ends_with_commit = self.open.is_none() && words.after_any(&["commit", "end"]).is_some();
        } else if is_never_in_transaction(statement) {
            self.needs_autocommit = true;
            if let Some(begin) = self.open {
                let what =
                    format!("this statement cannot run inside the transaction that begins on line {begin}");
                return Err(Error::at(
                    path,
                    statement.line,
                    what,
                    "move it after the COMMIT, or into a file of its own",
                ));
            }
        } else if let Some(rest) = words.after(&["alter", "type"]) {
            let label =
                rest.find(&["add", "value"]).and_then(|rest| rest.skip(&["if", "not", "exists"]).value());
            self.new_labels.extend(label.map(|(label, _)| label));
        } else if words.creates_routine() {
            self.has_committing_procedure |= body_commits(words);
        } else {
            self.needs_autocommit |= (words.starts(&["do"]) && body_commits(words))
                || (self.has_committing_procedure && words.starts(&["call"]));
            self.uses_new_label |= !self.new_labels.is_empty()
                && statement.sql.split('\'').any(|text| self.new_labels.contains(text));
            self.expects_transaction |= words.after_any(&["lock", "savepoint"]).is_some()
                || words.starts(&["set", "local"])
                || words.starts(&["set", "constraints"])
                || words.starts(&["set", "transaction"])
                || (words.starts(&["create"]) && words.has(&["on", "commit"]));
        }
        Ok(())
    }

    pub(super) fn finish(
        self,
        path: &str,
        mut statements: Vec<Statement>,
        no_transaction: bool,
    ) -> Result<Script, Error> {
        if let Some(line) = self.open {
            if !self.ends_outer {
                return Err(Error::at(
                    path,
                    line,
                    "the transaction that begins here is never ended",
                    "add COMMIT",
                ));
            }
            // A script of the form `COMMIT; ...; BEGIN;` ends the tool's transaction, and later opens a new
            // transaction that it expects the tool to commit. So add that final COMMIT here.
            statements.push(Statement::execute(line, "COMMIT"));
        }
        let is_one_block = self.controls == 2 && self.ends_with_commit && !no_transaction;
        let Some(modes) = self.leading_begin.filter(|_| is_one_block) else {
            let needs_autocommit =
                self.needs_autocommit || (self.uses_new_label && !self.expects_transaction);
            let in_transaction = self.controls == 0 && !needs_autocommit && !no_transaction;
            return Ok(Script {
                role_notes: Vec::new(),
                statements,
                in_transaction,
                must_be_atomic: in_transaction && self.expects_transaction,
            });
        };
        statements.pop();
        if modes.is_empty() {
            statements.remove(0);
        } else {
            statements[0].sql = format!("SET TRANSACTION {modes}");
        }
        Ok(Script { role_notes: Vec::new(), statements, in_transaction: true, must_be_atomic: true })
    }
}

fn is_never_in_transaction(statement: &RawStatement<'_>) -> bool {
    let words = statement.words();
    if let Some(rest) = words.after_any(&["create", "drop"]) {
        return rest.skip(&["unique"]).starts(&["index", "concurrently"]);
    }
    if let Some(rest) = words.after(&["reindex"]) {
        // CONCURRENTLY may be among the options in parentheses.
        return rest.skip(&["("]).after_any(&["schema", "database", "system"]).is_some()
            || Lexer::new(statement.sql).any(|token| token.is("concurrently"));
    }
    if let Some(rest) = words.after(&["alter", "table"]) {
        return rest.find(&["detach", "partition"]).is_some_and(|rest| rest.has(&["concurrently"]));
    }
    words.starts(&["vacuum"])
        || words.starts(&["discard", "all"])
        || words.after(&["cluster"]).is_some_and(|rest| rest.skip_any(&["verbose", "("]).0.is_empty())
}

/// Whether the body of a DO block or procedure has a COMMIT or ROLLBACK statement.
fn body_commits(words: KeywordMatcher<'_>) -> bool {
    words.0.iter().filter(|token| matches!(token.class, Class::DollarString | Class::String)).any(|body| {
        let body = body.value();
        let mut starts_statement = false;
        Lexer::new(&body).filter(|token| token.class != Class::Comment).any(|token| {
            let found = starts_statement && (token.is("commit") || token.is("rollback"));
            starts_statement = [";", "begin", "then", "else", "loop"].iter().any(|text| token.is(text));
            found
        })
    })
}
