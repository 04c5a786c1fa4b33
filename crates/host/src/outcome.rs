//! The result of a step, and the facts that the step verified.

use reeve_database::Error;
use reeve_proto::v1::step_report;

/// How a step ended.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Done(Proof),
    AlreadyTrue(Proof),
}

impl Outcome {
    /// See [`Proof::with_warnings`].
    pub fn with_warnings(self, warnings: &[String]) -> Outcome {
        match self {
            Outcome::Done(proof) => Outcome::Done(proof.with_warnings(warnings)),
            Outcome::AlreadyTrue(proof) => Outcome::AlreadyTrue(proof.with_warnings(warnings)),
        }
    }
}

/// A readable account of what a step checked, changed and verified.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Proof {
    pub lines: Vec<String>,
    /// Set after a migration: the schema version, and the checksum of all applied migrations.
    pub schema: Option<(u32, String)>,
    pub result: Option<step_report::Result>,
}

impl Proof {
    pub fn of(line: impl Into<String>) -> Proof {
        Proof { lines: vec![line.into()], ..Proof::default() }
    }

    /// Adds lines that the operation's result shows as warnings.
    pub fn with_warnings(mut self, warnings: &[String]) -> Proof {
        let prefix = reeve_domain::machine::frozen_text::WARNING;
        let lines = warnings.iter().map(|warning| format!("{prefix}{warning}"));
        self.lines.splice(..0, lines);
        self
    }
}

pub type StepResult = Result<Outcome, Error>;
