//! Converts the request table to and from rows, with one row per result. The time index and the counts are rebuilt
//! from the rows.

use std::borrow::Cow;
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::index::{ByOwner, ByTime, LookupKey};
use super::{RequestRecord, Requests, SavedResult};
use crate::digest::Hash;
use crate::ids::{RequestId, Revision, Stamp};
use crate::machine::command::Answer;
use crate::machine::refusal::Refusal;
use crate::machine::state::packed::fill;
use crate::machine::state::pieces::InvalidPieces;

/// One saved result. The fields are the request id, the time of the answer, the request's hash, the answer, and the
/// answer's revision.
#[derive(Serialize, Deserialize)]
pub(crate) struct AnswerRow<'a>(
    Cow<'a, RequestId>,
    Stamp,
    #[serde(with = "serde_bytes")] Hash,
    Cow<'a, Result<Answer, Box<Refusal>>>,
    Revision,
);

impl Requests {
    /// Each principal with its saved results.
    pub(crate) fn by_principal(&self) -> impl Iterator<Item = (&str, impl Iterator<Item = AnswerRow<'_>>)> {
        self.counts.keys().map(|principal| {
            let first: &dyn LookupKey = &(&**principal, "");
            let from = (Bound::Included(first), Bound::Unbounded);
            let own = self.answers.range::<_, dyn LookupKey>(from);
            let own = own.take_while(move |ByOwner(answered)| answered.principal == *principal);
            (&**principal, own.map(|ByOwner(answered)| answered.row()))
        })
    }
}

impl RequestRecord {
    fn row(&self) -> AnswerRow<'_> {
        let SavedResult { hash, outcome, revision } = &self.remembered;
        AnswerRow(Cow::Borrowed(&self.id), self.at, *hash, Cow::Borrowed(outcome), *revision)
    }
}

/// Builds the table from its rows.
#[derive(Default)]
pub(crate) struct RequestsBuilder {
    answers: Vec<ByOwner>,
    counts: OrdMap<Arc<str>, u32>,
}

impl RequestsBuilder {
    pub(crate) fn take(&mut self, principal: &str, rows: Vec<AnswerRow<'_>>) {
        for AnswerRow(id, at, hash, outcome, revision) in rows {
            let remembered = SavedResult { hash, outcome: outcome.into_owned(), revision };
            self.answers.push(ByOwner(Arc::new(RequestRecord {
                principal: super::count(&mut self.counts, principal),
                id: id.into_owned(),
                at,
                remembered,
            })));
        }
    }

    pub(crate) fn end(self) -> Result<Requests, InvalidPieces> {
        let RequestsBuilder { answers, counts } = self;
        if !answers.is_sorted_by(|one, next| one < next) {
            return Err(InvalidPieces("the saved results of requests are out of order"));
        }
        // Results with the same timestamp stay ordered by principal and request id.
        let mut times: Vec<(Stamp, usize)> = answers.iter().map(|answer| answer.0.at).zip(0..).collect();
        times.sort_unstable();
        Ok(Requests {
            by_time: fill(times.into_iter().map(|(_, at)| ByTime(answers[at].0.clone()))),
            answers: fill(answers),
            counts,
        })
    }
}
