//! `reeve explain`: prints what an error reason means and how to fix the error. For an alert, it prints the symptom
//! and the path of the runbook.

mod alert;
mod operation;
mod operation_codes;
mod reasons;
mod sqlstates;

use std::fmt;

use clap::Args;
use reeve_client::v1::ErrorReason;
use reeve_proto::error::{code, reason_name};
use serde::Serialize;
use tonic::Code;

use self::operation::OperationReason;
use crate::failure::{Exit, Failure, exit_of, fix_of};
use crate::output::format::OutputFormat;
use crate::output::{Page, Show, col, cut, table, wide, wrap};
use crate::session::Session;

/// Explain an error reason or an alert
///
/// Shows what it means, what to do, and whether to retry.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve explain QUORUM_AT_RISK\n  reeve explain tenant-not-found -o json\n  reeve explain SCHEMA_DRIFT\n  reeve explain 42P01\n  reeve explain AgentSilent\n  reeve explain list\n\nWorks offline."
)]
pub struct Explain {
    /// The reason from an error or a failed operation, a SQLSTATE, an alert's name, or `list` to show all reasons
    reason: String,
}

#[derive(Clone, Debug, Serialize)]
struct Explanation {
    reason: &'static str,
    code: String,
    exit: u8,
    retry: Retry,
    meaning: String,
    fix: &'static str,
}

/// Whether a retry helps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Retry {
    /// The same request can be retried immediately.
    Yes,
    /// The same request can be retried after the delay that the error gives.
    Later,
    /// The same request would fail again.
    No,
}

impl Retry {
    fn of(code: Code) -> Retry {
        match code {
            Code::Unavailable => Retry::Yes,
            Code::ResourceExhausted => Retry::Later,
            _ => Retry::No,
        }
    }

    fn description(self) -> &'static str {
        match self {
            Retry::Yes => "yes, with the same request; for a write, use the same --request-id",
            Retry::Later => "yes, with the same request, after the delay given in the error",
            Retry::No => "not until the cause is fixed",
        }
    }
}

impl fmt::Display for Retry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Retry::Yes => "yes",
            Retry::Later => "later",
            Retry::No => "no",
        })
    }
}

pub fn run(args: &Explain, session: &Session) -> Result<(), Failure> {
    if args.reason.eq_ignore_ascii_case("list") {
        if session.form() == OutputFormat::Env {
            let failure = Failure::usage("a list has no -o env", "-o env prints a single reason");
            return Err(failure.fix("name one reason, or use -o json"));
        }
        return session.print(&Reasons { reasons: all(), operation_reasons: operation::codes() });
    }
    let wanted = args.reason.trim().replace('-', "_").to_uppercase();
    if let Some(one) = all().into_iter().find(|one| one.reason == wanted) {
        return session.print(&one);
    }
    if let Some(one) = operation::find(&wanted) {
        return session.print(&one);
    }
    match alert::find(&wanted) {
        Some(one) => session.print(&one),
        None => Err(unknown(&wanted)),
    }
}

fn unknown(wanted: &str) -> Failure {
    let alike = |reason: &str| {
        let (reason, wanted) = (reason.split('_'), wanted.split('_'));
        let wanted: Vec<&str> = wanted.filter(|word| word.len() > 2).collect();
        reason.filter(|word| wanted.contains(word)).count()
    };
    let codes = operation::codes().into_iter().map(|one| one.reason);
    let known = codes.chain(all().into_iter().map(|one| one.reason.to_owned()));
    let near = known.map(|reason| (alike(&reason), reason));
    let near = near.filter(|(alike, _)| *alike > 0).max_by_key(|(alike, _)| *alike);
    let fix = match near {
        _ if wanted.starts_with("A_") => {
            format!("for an alert's id, use `reeve alert get {}`", wanted.to_lowercase())
        }
        Some((_, reason)) => format!("did you mean {reason}? `reeve explain list` shows all reasons"),
        None => "`reeve explain list` shows all reasons".to_owned(),
    };
    Failure::new(Exit::NotFound, format!("{wanted} is not a known error reason"), "").fix(fix)
}

/// Every reason, in the order of docs/reference/errors.md.
fn all() -> Vec<Explanation> {
    let reasons = reasons::SECTIONS.iter().flat_map(|(_, reasons)| *reasons);
    reasons.map(|(reason, meaning)| explained(*reason, meaning)).collect()
}

fn explained(reason: ErrorReason, meaning: &str) -> Explanation {
    Explanation {
        reason: reason_name(reason),
        code: code_name(code(reason)),
        exit: exit_of(reason) as u8,
        retry: Retry::of(code(reason)),
        meaning: without_links(meaning),
        fix: fix_of(reason),
    }
}

/// Returns a code's name in gRPC's spelling, such as `NOT_FOUND` for `NotFound`.
fn code_name(code: Code) -> String {
    let mut name = String::new();
    for letter in format!("{code:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}

/// Replaces each Markdown link with its text. The links are relative paths within the manual, so they do not work in a
/// terminal.
fn without_links(text: &str) -> String {
    let mut plain = String::new();
    let mut rest = text;
    while let Some((before, behind)) = rest.split_once('[') {
        plain.push_str(before);
        let link = behind.split_once("](").and_then(|(shown, tail)| {
            let (_, tail) = tail.split_once(')')?;
            (!shown.contains('[')).then_some((shown, tail))
        });
        match link {
            Some((shown, tail)) => {
                plain.push_str(shown);
                rest = tail;
            }
            None => {
                plain.push('[');
                rest = behind;
            }
        }
    }
    plain + rest
}

impl Show for Explanation {
    fn page(&self) -> Page {
        let meaning = table([wrap("")], [vec![self.meaning.clone()]]);
        let rows = [
            ["what to do", self.fix],
            ["retry", self.retry.description()],
            ["exit code", &self.exit.to_string()],
            ["gRPC code", &self.code],
        ];
        let rows = rows.map(|row| row.map(str::to_owned).to_vec());
        meaning.under(self.reason).and(table([col(""), wrap("")], rows))
    }

    fn names(&self) -> Vec<String> {
        vec![self.reason.to_owned()]
    }
}

#[derive(Debug, Serialize)]
struct Reasons {
    reasons: Vec<Explanation>,
    operation_reasons: Vec<OperationReason>,
}

impl Show for Reasons {
    fn page(&self) -> Page {
        let row = |one: &Explanation| {
            vec![
                one.reason.to_owned(),
                one.exit.to_string(),
                one.retry.to_string(),
                one.fix.to_owned(),
                one.code.clone(),
            ]
        };
        let head = ["REASON", "EXIT", "RETRY"].map(Into::into);
        let head = head.into_iter().chain([cut("WHAT TO DO"), wide("CODE")]);
        let operations = self.operation_reasons.iter().map(|one| {
            let cells = [one.reason.as_str(), "8, 9", "", one.fix.as_str(), ""];
            cells.map(str::to_owned).to_vec()
        });
        table(head, self.reasons.iter().map(row).chain(operations))
    }

    fn lines(&self) -> Vec<String> {
        [crate::output::lines(&self.reasons), crate::output::lines(&self.operation_reasons)].concat()
    }

    fn names(&self) -> Vec<String> {
        let operations = self.operation_reasons.iter().map(|one| one.reason.clone());
        self.reasons.iter().map(|one| one.reason.to_owned()).chain(operations).collect()
    }
}

#[cfg(test)]
mod tests {
    use anyhow::Context;
    use reeve_local::docs;

    use super::*;

    /// Checks the generated parts of docs/reference/errors.md. That page's introduction and the text above each table
    /// are written by hand.
    #[test]
    fn the_errors_page_is_generated_from_the_explanations() -> anyhow::Result<()> {
        let tables = [
            ("Why an operation failed", operation_codes::CODES),
            ("SQLSTATEs", sqlstates::SQLSTATES),
            ("SQLSTATE classes", sqlstates::SQLSTATE_CLASSES),
        ];
        docs::check("reference/errors.md", |current| {
            let start = current.find("\n## ").context("no heading")?;
            let end = current.find(&format!("\n## {}\n", tables[0].0));
            let mut page = current[..start].to_owned();
            for (heading, reasons) in reasons::SECTIONS {
                page += &format!("\n## {heading}");
                for (reason, meaning) in *reasons {
                    page += &format!(
                        "\n### {}\n`{}`. {meaning}\n",
                        reason_name(*reason),
                        code_name(code(*reason))
                    );
                }
            }
            page += &current[end.context("no heading for failed operations")?..];
            for (heading, rows) in tables {
                let rows =
                    rows.iter().map(|(code, meaning, fix)| format!("| `{code}` | {meaning} | {fix} |"));
                page = docs::with_rows(&page, heading, rows)?;
            }
            Ok(page)
        })
    }

    #[test]
    fn explanations_and_error_reasons_match_one_to_one() {
        let known = (1..1_000).filter_map(|number| ErrorReason::try_from(number).ok());
        let mut known: Vec<&str> = known.map(reason_name).collect();
        let mut explained: Vec<&str> = all().iter().map(|one| one.reason).collect();
        known.sort_unstable();
        explained.sort_unstable();
        assert_eq!(known, explained);
    }

    #[test]
    fn each_explanation_has_a_meaning_a_fix_and_retry_advice() {
        for one in all() {
            assert!(one.meaning.len() > 15, "{one:?}");
            assert!(!one.meaning.contains("](") && !one.meaning.contains("##"), "{one:?}");
            assert!(!one.fix.is_empty(), "{one:?}");
            assert!(one.exit > 0, "{one:?}");
            // Retryable reasons have exit code 6. The exception is NO_CAPACITY, which maps to `Exit::Conflict`.
            let again = one.retry != Retry::No;
            assert_eq!(again, one.exit == 6 || one.reason == "NO_CAPACITY", "{one:?}");
        }
    }

    #[test]
    fn links_are_replaced_by_their_text() {
        let text = "Mend it ([isolation.md](isolation.md)); `claims[2].key` [stays";
        assert_eq!(without_links(text), "Mend it (isolation.md); `claims[2].key` [stays");
        let code = "metadata `claims[2]`, see [limits.md](limits.md)";
        assert_eq!(without_links(code), "metadata `claims[2]`, see limits.md");
    }

    #[test]
    fn a_similar_reason_is_suggested() {
        assert!(unknown("TENANT_MISSING").fix.contains("did you mean TENANT_"));
        assert!(unknown("A_01AB").fix.contains("`reeve alert get a_01ab`"));
        assert!(unknown("XYZZY").fix.starts_with("`reeve explain list`"));
    }
}
