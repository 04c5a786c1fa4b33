//! Shows the consequences of a change, and asks a person at a terminal to accept them.

use std::sync::Mutex;

use reeve_client::v1;
use reeve_proto::review::{self, Consequence, Kind, Reviewer};
use serde::Serialize;
use tonic::Request;

use super::{NodesArgs, Session};
use crate::args::question;
use crate::failure::Failure;

/// Held during a question, because a command may make several calls at once.
static TERMINAL: Mutex<()> = Mutex::new(());

impl Session {
    /// Whether the user has passed the flag of this kind.
    pub fn accepts(&self, kind: Kind) -> bool {
        self.globals.accepted.contains(kind)
    }

    /// Handles consequences that the command has found itself, as the registry handles its own: a dry run lists them,
    /// and a real run fails unless a flag or a person at the terminal accepts them.
    pub fn check_consequences(&self, found: &[Consequence], dry_run: bool) -> Result<(), Failure> {
        let review = v1::Review::new(found, &self.globals.accepted);
        match review.check() {
            _ if dry_run => self.dry_runs.add(review),
            Err(refusal) if !self.reviewer().ask.is_some_and(|ask| ask(&review)) => {
                return Err(refusal.into());
            }
            _ => {}
        }
        Ok(())
    }

    /// Fails unless flags or a person at the terminal accept all that this run's dry runs have found. Returns a session
    /// whose calls accept it, so that the person is asked only once.
    pub fn accept_review(&self) -> Result<Session, Failure> {
        let review = self.dry_runs.take();
        if let Err(refusal) = review.check()
            && !self.reviewer().ask.is_some_and(|ask| ask(&review))
        {
            return Err(refusal.into());
        }
        let certain = review.consequences.iter().filter(|one| !one.advisory);
        let session = Session::new(self.globals.clone(), NodesArgs { nodes: self.nodes.clone() });
        Ok(certain.filter_map(|one| Kind::from_name(&one.kind)).fold(session, Session::accepting))
    }

    /// This session, which also accepts this kind of consequence.
    pub fn accepting(mut self, kind: Kind) -> Session {
        self.globals.accepted.insert(kind);
        self
    }

    /// What this run's dry runs have found since the last call. `None` if they have found nothing.
    pub fn take_review(&self) -> Option<ReviewView> {
        // A part prints no result, so it leaves the review to the whole run.
        let review = self.part.is_none().then(|| self.dry_runs.take());
        review.filter(|review| !review.is_empty()).map(ReviewView::from)
    }

    pub(super) fn reviewed<T>(&self, mut request: Request<T>) -> Request<T> {
        request.extensions_mut().insert(self.reviewer());
        review::accepting(request, &self.globals.accepted)
    }

    fn reviewer(&self) -> Reviewer {
        // A part shares the terminal with a table of progress.
        Reviewer {
            dry_runs: self.dry_runs.clone(),
            ask: self.part.is_none().then_some(ask as fn(&v1::Review) -> bool),
        }
    }
}

fn ask(review: &v1::Review) -> bool {
    let _terminal = TERMINAL.lock();
    let list = ReviewView::from(review.clone()).text();
    question::can_ask() && ["y", "yes"].contains(&question::ask(&format!("{list}\nContinue? [y/N]")).as_str())
}

/// A review in the form of the REST API.
#[derive(Serialize)]
pub struct ReviewView {
    consequences: Vec<ConsequenceView>,
    approval_policy: String,
}

#[derive(Serialize)]
struct ConsequenceView {
    kind: String,
    description: String,
    flag: String,
    accepted: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    advisory: bool,
}

impl From<v1::Review> for ReviewView {
    fn from(review: v1::Review) -> ReviewView {
        let view = |v1::Consequence { kind, description, flag, accepted, advisory }| ConsequenceView {
            kind,
            description,
            flag,
            accepted,
            advisory,
        };
        let consequences = review.consequences.into_iter().map(view).collect();
        ReviewView { consequences, approval_policy: review.approval_policy }
    }
}

impl ReviewView {
    pub fn text(&self) -> String {
        let line = |one: &ConsequenceView| match one.accepted {
            true => format!("consequence: {} (accepted by {})", one.description, one.flag),
            false if one.advisory => {
                format!("possible consequence: {} ({} would accept it)", one.description, one.flag)
            }
            false => format!("consequence: {} (needs {})", one.description, one.flag),
        };
        let mut lines: Vec<String> = self.consequences.iter().map(line).collect();
        if !self.approval_policy.is_empty() {
            lines.push(format!(
                "approval: policy {} requires a second person's approval",
                self.approval_policy
            ));
        }
        lines.join("\n")
    }
}
