//! Checks that a rejection has a reason and the matching status code, names the field, and has a helpful message.

use reeve_proto::error::{self, Reason};
use tonic::{Code, Status};
use tonic_types::StatusExt;

use crate::invalid_values::Expect;
use crate::raw_call::Outcome;

/// An error message must fit on a screen.
const MESSAGE_BYTES_MAX: usize = 600;

/// An error with one of these reasons must name a field. `BAD_FIELD` and `UNKNOWN_FIELD` are checked separately.
const OF_A_FIELD: [Reason; 9] = [
    Reason::ClaimTaken,
    Reason::RegionUnknown,
    Reason::NoCapacity,
    Reason::EtagMismatch,
    Reason::RequestIdReused,
    Reason::ConfirmationMissing,
    Reason::TokenInvalid,
    Reason::TokenExpired,
    Reason::TokenUsed,
];

/// The outcome of an RPC's unchanged sample request. Each test case is a copy of that request with one field changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BaselineOutcome {
    Done,
    Refused(Reason),
    /// `BAD_FIELD`, naming this field.
    Field(&'static str),
    /// The registry acknowledges the agent's message, but the acknowledgement contains an error.
    TurnedAway,
    /// The unchanged sample would change the fleet, so the tests send the sample only after making one field invalid.
    Changes,
}

/// The ways in which an outcome differs from the expected one. Empty if the case passed.
pub fn faults(expect: &Expect, ends: &BaselineOutcome, outcome: &Outcome) -> Vec<String> {
    if is_own_clock(outcome) {
        return match expect {
            Expect::Reason(Reason::NotCaughtUp) => Vec::new(),
            _ => vec!["the client timed out".to_owned()],
        };
    }
    let mut faults = match outcome {
        Outcome::Refused(status) => manners(status),
        Outcome::TurnedAway(text) => plain(text),
        Outcome::Done => Vec::new(),
    };
    let met = match (expect, ends) {
        (Expect::Field(field), _) => names(outcome, field),
        (Expect::Unknown(field), _) => {
            is(outcome, Reason::UnknownField)
                && matches!(outcome, Outcome::Refused(status) if &named(status) == field)
        }
        (Expect::Reason(reason), _) | (Expect::Legal, BaselineOutcome::Refused(reason)) => {
            is(outcome, *reason)
        }
        (Expect::Legal, BaselineOutcome::Field(field)) => names(outcome, field),
        (Expect::Legal, BaselineOutcome::TurnedAway) => matches!(outcome, Outcome::TurnedAway(_)),
        (Expect::Legal, BaselineOutcome::Done | BaselineOutcome::Changes) => matches!(outcome, Outcome::Done),
    };
    if !met {
        faults.push(format!("expected {expect:?}; the unchanged sample gives {ends:?}"));
    }
    faults
}

/// Whether the client's own timeout fired. When the server waits for a future revision, this timeout can fire before
/// the server's `NOT_CAUGHT_UP` error arrives.
fn is_own_clock(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(status) if status.code() == Code::Cancelled)
}

/// Checks the rules that every refusal must follow, and returns the violations.
pub fn manners(status: &Status) -> Vec<String> {
    let mut faults = plain(status.message());
    let reason = error::info(status).reason;
    match reason {
        Reason::Unspecified => faults.push("it has no reason".to_owned()),
        Reason::Internal => faults.push("its reason is INTERNAL".to_owned()),
        reason if error::code(reason) != status.code() => {
            faults.push(format!("{reason:?} has the wrong status code"));
        }
        _ => {}
    }
    if matches!(status.code(), Code::Internal | Code::Unknown) {
        faults.push(format!("{:?} is only for bugs in the server", status.code()));
    }
    if status.code() == Code::ResourceExhausted && error::info(status).retry_after.is_none() {
        faults.push("it has no retry delay".to_owned());
    }
    if OF_A_FIELD.contains(&reason) && named(status).is_empty() {
        faults.push("it names no field".to_owned());
    }
    match reason {
        Reason::BadField | Reason::UnknownField => faults.extend(violations(status)),
        _ if !says_next_step(status) => faults.push("it gives no next step".to_owned()),
        _ => {}
    }
    faults
}

/// Whether the error gives a next step: a retry delay, or at least two words after the message's last semicolon.
fn says_next_step(status: &Status) -> bool {
    let next = status.message().rsplit_once("; ").map_or("", |(_, next)| next);
    error::info(status).retry_after.is_some() || next.split_whitespace().count() > 1
}

fn violations(status: &Status) -> Vec<String> {
    let details = status.get_error_details();
    let violations = details.bad_request().map(|bad| bad.field_violations.clone());
    match violations.unwrap_or_default().as_slice() {
        [one] if one.field.is_empty() => vec!["the field has no name".to_owned()],
        [one] if named(status) != one.field => vec!["metadata names another field".to_owned()],
        // The description must explain what is valid.
        [one] if one.description.split_whitespace().count() < 2 => {
            vec![format!("{:?} does not explain what is valid", one.description)]
        }
        [_] => Vec::new(),
        others => vec![format!("{} fields are named", others.len())],
    }
}

/// Checks that an error message is one short line. The message must have no control characters, even if it quotes the
/// request.
fn plain(text: &str) -> Vec<String> {
    let mut faults = Vec::new();
    if text.trim().is_empty() {
        faults.push("its message is empty".to_owned());
    }
    if text.len() > MESSAGE_BYTES_MAX {
        faults.push(format!("its message has {} bytes", text.len()));
    }
    if let Some(odd) = text.chars().find(|c| c.is_control() || is_turning(*c)) {
        faults.push(format!("its message contains {odd:?}"));
    }
    faults
}

/// Whether a character changes the direction of the text after it.
pub fn is_turning(letter: char) -> bool {
    matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn named(status: &Status) -> String {
    error::info(status).metadata.get("field").cloned().unwrap_or_default()
}

fn is(outcome: &Outcome, reason: Reason) -> bool {
    matches!(outcome, Outcome::Refused(status) if error::info(status).reason == reason)
}

/// Whether the rejection names this field. An error in an agent's session may omit the path's prefix, such as `beat.`.
fn names(outcome: &Outcome, field: &str) -> bool {
    match outcome {
        Outcome::Refused(status) => is(outcome, Reason::BadField) && is_end(field, &named(status)),
        Outcome::TurnedAway(text) => text
            .split_once(": ")
            .is_some_and(|(name, _)| is_end(field, name) || field.ends_with(&format!(".{name}"))),
        Outcome::Done => false,
    }
}

fn is_end(field: &str, name: &str) -> bool {
    let before = field.strip_suffix(name);
    !name.is_empty()
        && before.is_some_and(|before| {
            let parts = ["", "beat.", "hello.", "report.", "findings.", "health."];
            parts.contains(&before)
        })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn refused(status: Status) -> Outcome {
        Outcome::Refused(status)
    }

    #[test]
    fn a_correct_refusal_passes_and_each_faulty_one_is_reported() {
        let field = Expect::Field("slug".to_owned());
        let check = |outcome: &Outcome| faults(&field, &BaselineOutcome::Done, outcome);
        assert_eq!(check(&refused(error::field("slug", "is one word"))), Vec::<String>::new());
        for bad in [
            error::field("slag", "is one word"),
            error::field("slug", ""),
            error::field("slug", "\u{202e}is one word"),
            error::field("slug", "is one word".repeat(100)),
            error::status(Reason::TenantNotFound, "no tenant a", &[]),
            error::status(Reason::Internal, "oh no, it broke", &[]),
            Status::invalid_argument("slug: is one word"),
            Status::internal("decoding failed"),
        ] {
            assert!(!check(&refused(bad.clone())).is_empty(), "{bad:?}");
        }
        assert!(!check(&Outcome::Done).is_empty());
        let unknown = Expect::Unknown("turn.77".to_owned());
        let check = |status| faults(&unknown, &BaselineOutcome::Done, &refused(status));
        assert_eq!(check(error::unknown_field("turn.77")), Vec::<String>::new());
        assert!(!check(error::unknown_field("77")).is_empty());
        assert!(!check(error::field("turn.77", "is one word")).is_empty());
    }

    #[test]
    fn a_valid_value_must_have_the_same_outcome_as_the_sample() {
        let ends = BaselineOutcome::Refused(Reason::EtagMismatch);
        let status = error::status(Reason::EtagMismatch, "it changed meanwhile; read it again", &[]);
        assert_eq!(manners(&status), ["it names no field"]);
        let status = error::about(&status, "etag");
        assert!(faults(&Expect::Legal, &ends, &refused(status)).is_empty());
        assert!(!faults(&Expect::Legal, &ends, &Outcome::Done).is_empty());
        assert!(faults(&Expect::Legal, &BaselineOutcome::Done, &Outcome::Done).is_empty());
    }

    #[test]
    fn a_refusal_must_give_a_next_step() {
        let faults = |message: &str| manners(&error::status(Reason::WrongState, message, &[]));
        assert!(faults("it changed meanwhile; read it again").is_empty());
        for bad in ["it changed meanwhile", "it changed; sorry", "it changed; "] {
            assert_eq!(faults(bad), ["it gives no next step"], "{bad}");
        }
        let later = error::retry(Reason::NotCaughtUp, "this node is behind", Duration::from_secs(1));
        assert_eq!(manners(&later), Vec::<String>::new());
    }

    #[test]
    fn field_names_in_a_session_may_omit_the_message_prefix() {
        assert!(is_end("beat.facts.port", "facts.port"));
        assert!(!is_end("beat.facts.port", "port"));
        assert!(!is_end("slug", ""));
    }
}
