//! Runs the Squawk linter. This module limits the size of the input, because Squawk's parser has no recursion limit
//! and could overflow the stack.

use std::collections::BTreeSet;
use std::thread;

use squawk_linter::{Linter, Rule};
use squawk_syntax::SourceFile;

use super::Statement;
use super::lexer::{Class, Lexer};

/// The maximum number of tokens in one batch of statements. This bounds the parser's recursion depth, even if the
/// parser reads several malformed statements as a single statement.
const TOKENS_MAX: usize = 8_000;
const NESTING_MAX: usize = 100;
/// The parser thread's stack size, which allows 32 KiB for each token. Only the used part of the stack takes memory.
const STACK_BYTES: usize = TOKENS_MAX * (32 << 10);
/// Squawk's rules apply only to DDL and transaction control.
const VERBS: [&str; 9] =
    ["alter", "create", "drop", "reindex", "begin", "start", "commit", "end", "rollback"];

/// Squawk's findings. Statements are identified by their index.
#[derive(Default)]
pub(super) struct Findings {
    /// Pairs of a statement's index and a rule's name.
    pub(super) violations: BTreeSet<(usize, String)>,
    pub(super) unchecked: BTreeSet<usize>,
}

pub(super) fn has_rules_for(statement: &Statement) -> bool {
    let verb = Lexer::new(&statement.sql).next();
    verb.is_some_and(|verb| VERBS.iter().any(|known| verb.is(known)))
}

pub(super) fn check(statements: &[&Statement], rules: &[Rule], in_transaction: bool) -> Findings {
    let mut findings = Findings::default();
    let (mut batches, mut remaining) = (Vec::<Vec<(usize, &str)>>::new(), 0);
    for (index, statement) in statements.iter().enumerate().filter(|(_, one)| has_rules_for(one)) {
        let Some(tokens) = size(&statement.sql) else {
            findings.unchecked.insert(index);
            continue;
        };
        let item = (index, statement.sql.as_str());
        match batches.last_mut().filter(|_| tokens <= remaining) {
            Some(batch) => batch.push(item),
            None => {
                batches.push(vec![item]);
                remaining = TOKENS_MAX;
            }
        }
        remaining -= tokens;
    }
    for batch in &batches {
        let found = on_large_stack(|| violations(batch, rules, in_transaction));
        match found {
            Some(found) => findings.violations.extend(found),
            None => findings.unchecked.extend(batch.iter().map(|(index, _)| *index)),
        }
    }
    findings
}

/// The first syntax error of each statement, as `PATH:LINE: message`. This uses Squawk's parser, not PostgreSQL's.
/// Function bodies are not checked, nor are statements that are too long or too deeply nested.
pub fn syntax_errors(path: &str, statements: &[Statement]) -> Vec<String> {
    let first_error = |statement: &Statement| {
        size(&statement.sql)?;
        let errors = SourceFile::parse(&format!("{}\n;", statement.sql)).errors();
        let error = errors.first()?;
        let before = statement.sql.get(..usize::from(error.range().start())).unwrap_or(&statement.sql);
        let line = statement.line + crate::file::newlines(before.as_bytes());
        Some(format!("{path}:{line}: syntax error: {}", error.message()))
    };
    on_large_stack(|| statements.iter().filter_map(first_error).collect()).unwrap_or_default()
}

/// Runs `work` on a thread with a large stack. Returns `None` if the thread cannot start or if `work` panics.
fn on_large_stack<T: Send>(work: impl FnOnce() -> T + Send) -> Option<T> {
    thread::scope(|scope| {
        thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, work).ok()?.join().ok()
    })
}

/// An upper bound on the number of tokens that Squawk sees. `None` if the statement exceeds the limits.
fn size(sql: &str) -> Option<usize> {
    let (mut tokens, mut depth) = (1, 0usize);
    for token in Lexer::new(sql) {
        tokens += match token.class {
            Class::Number | Class::Symbol | Class::Unterminated => token.text.len(),
            _ => 1,
        };
        match token.text {
            "(" | "[" => depth += 1,
            ")" | "]" => depth = depth.saturating_sub(1),
            _ => {}
        }
        if tokens > TOKENS_MAX || depth > NESTING_MAX {
            return None;
        }
    }
    Some(tokens)
}

fn violations(batch: &[(usize, &str)], rules: &[Rule], in_transaction: bool) -> Vec<(usize, String)> {
    let (mut text, mut starts) = (String::new(), Vec::new());
    for (_, sql) in batch {
        starts.push(text.len());
        text.push_str(sql);
        text.push_str("\n;\n");
    }
    let mut linter = Linter::from(rules.to_vec());
    linter.settings.assume_in_transaction = in_transaction;
    let violations = linter.lint(&SourceFile::parse(&text), &text);
    let located = violations.iter().map(|violation| {
        let offset = usize::from(violation.text_range.start());
        let at = starts.partition_point(|start| *start <= offset).saturating_sub(1);
        (batch[at].0, violation.code.to_string())
    });
    located.collect()
}
