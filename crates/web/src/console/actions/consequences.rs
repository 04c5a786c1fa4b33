//! Shows a change's consequences and its need for approval, and lets the user accept the consequences.

use reeve_proto::v1;

use crate::console::form::Field;
use crate::console::markup::{self, Markup, Tone, join, nothing};
use crate::console::visit::Visit;

pub(super) fn section(visit: &Visit, review: &v1::Review) -> Markup {
    let notice = |one: &v1::Consequence| markup::notice(Tone::Warning, markup::message(&one.description));
    let consequences = match review.consequences.is_empty() {
        true => nothing(),
        false => {
            markup::section(visit.t("Consequences"), nothing(), join(review.consequences.iter().map(notice)))
        }
    };
    let approval = match review.approval_policy.as_str() {
        "" => nothing(),
        policy => {
            let text = visit.fill("The policy {} requires the approval of a second person.", &[policy]);
            markup::notice(Tone::Neutral, markup::text(text))
        }
    };
    join([consequences, approval])
}

/// The field that accepts the listed consequences. If none are listed, it keeps what the user has accepted before.
pub(super) fn field(visit: &Visit, review: &v1::Review) -> Field {
    match review.consequences.is_empty() {
        true => Field::hidden("accept", visit.field("accept")),
        false => {
            let field = Field::checkbox("accept", visit.t("I accept these consequences"), &review.kinds());
            if review.consequences.iter().all(|one| one.advisory) { field } else { field.required() }
        }
    }
}

/// Adds the flags that accept the consequences to a command's words.
pub(super) fn add_flags(words: &mut Vec<String>, review: &v1::Review) {
    for one in &review.consequences {
        if !one.advisory && !words.contains(&one.flag) {
            words.push(one.flag.clone());
        }
    }
}
