//! Writes a change's review as JSON. It is the field `review` of a dry run's response, and of a refusal.

use reeve_proto::v1;
use serde_json::{Value as Json, json};

/// The header that lists the kinds of consequences that a request accepts.
pub(super) const ACCEPT: &str = "Reeve-Accept";

/// `None` if the review is empty.
pub(super) fn to_json(review: &v1::Review) -> Option<Json> {
    let one = |v1::Consequence { kind, description, flag, accepted, advisory }: &v1::Consequence| {
        let mut one = json!({"kind": kind, "description": description, "flag": flag, "accepted": accepted});
        if *advisory {
            one["advisory"] = Json::Bool(true);
        }
        one
    };
    let consequences: Vec<Json> = review.consequences.iter().map(one).collect();
    (!review.is_empty())
        .then(|| json!({"consequences": consequences, "approval_policy": review.approval_policy}))
}
