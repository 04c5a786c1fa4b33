//! Carries a change's consequences to the caller, and the caller's acceptance to the registry, in gRPC metadata.

use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
pub use reeve_types::consequence::{Accepted, Consequence, Kind};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Request, Status};

use crate::error::{self, Reason};
use crate::v1;

/// The request's metadata that lists the accepted kinds.
pub const ACCEPT_KEY: &str = "reeve-accept";
/// The response's metadata that holds a `Review`.
pub const REVIEW_KEY: &str = "reeve-review-bin";
/// The limit on all descriptions of one call. A refusal's headers hold them three times, and gRPC clients accept only
/// 8 KiB of headers by default.
const DESCRIPTIONS_BYTES_MAX: usize = 1_500;

/// Makes the request accept these kinds.
pub fn accepting<T>(mut request: Request<T>, accepted: &Accepted) -> Request<T> {
    if let Some(value) = accepted.to_string().parse().ok().filter(|_| !accepted.is_empty()) {
        request.metadata_mut().insert(ACCEPT_KEY, value);
    }
    request
}

/// The review in the metadata of a response or an error. It is empty if there is none.
pub fn of(metadata: &MetadataMap) -> v1::Review {
    let bytes = metadata.get_bin(REVIEW_KEY).and_then(|value| value.to_bytes().ok());
    bytes.and_then(|bytes| v1::Review::decode(&bytes[..]).ok()).unwrap_or_default()
}

impl v1::Review {
    /// The review of a change with these consequences. Descriptions of the same kind are joined.
    pub fn new(found: &[Consequence], accepted: &Accepted) -> v1::Review {
        let kinds = Kind::ALL.iter().copied().filter(|kind| found.iter().any(|one| one.kind == *kind));
        let kinds: Vec<Kind> = kinds.collect();
        let describe = |kind: Kind| {
            let own = found.iter().filter(|one| one.kind == kind).map(|one| one.description.as_str());
            let all = own.collect::<Vec<_>>().join("; ");
            match all.floor_char_boundary(DESCRIPTIONS_BYTES_MAX / kinds.len()) {
                end if end < all.len() => format!("{} ...", &all[..end]),
                _ => all,
            }
        };
        let consequences = kinds.iter().map(|kind| v1::Consequence {
            kind: kind.name().to_owned(),
            description: describe(*kind),
            flag: format!("--{}", kind.flag()),
            accepted: accepted.contains(*kind),
            advisory: found.iter().all(|one| one.kind != *kind || one.is_advisory),
        });
        v1::Review { consequences: consequences.collect(), approval_policy: String::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.consequences.is_empty() && self.approval_policy.is_empty()
    }

    /// The kinds of all consequences, separated by commas.
    pub fn kinds(&self) -> String {
        self.consequences.iter().map(|one| one.kind.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Fails unless every consequence is accepted.
    pub fn check(&self) -> Result<(), Status> {
        let open: Vec<&v1::Consequence> =
            self.consequences.iter().filter(|one| !one.accepted && !one.advisory).collect();
        if open.is_empty() {
            return Ok(());
        }
        let each: Vec<String> =
            open.iter().map(|one| format!("{} ({})", one.description, one.flag)).collect();
        let kinds: Vec<&str> = open.iter().map(|one| one.kind.as_str()).collect();
        let message = format!("the change has consequences that you have not accepted: {}", each.join("; "));
        Err(error::status(Reason::ConsequencesNotAccepted, message, &[("accept", &kinds.join(","))]))
    }
}

/// A review that several parts of a program add to. Clones share the review.
#[derive(Clone, Debug, Default)]
pub struct SharedReview(Arc<Mutex<v1::Review>>);

impl SharedReview {
    /// Adds what the review does not have yet.
    pub fn add(&self, more: v1::Review) {
        let mut review = self.0.lock();
        for one in more.consequences {
            review
                .consequences
                .retain(|known| (&known.kind, &known.description) != (&one.kind, &one.description));
            review.consequences.push(one);
        }
        if !more.approval_policy.is_empty() {
            review.approval_policy = more.approval_policy;
        }
    }

    pub fn get(&self) -> v1::Review {
        self.0.lock().clone()
    }

    pub fn take(&self) -> v1::Review {
        std::mem::take(&mut *self.0.lock())
    }

    /// The review as a response's metadata. `None` if the review is empty.
    pub fn metadata(&self) -> Option<MetadataMap> {
        let review = self.0.lock();
        (!review.is_empty()).then(|| {
            let mut metadata = MetadataMap::new();
            metadata.insert_bin(REVIEW_KEY, MetadataValue::from_bytes(&review.encode_to_vec()));
            metadata
        })
    }
}

/// An extension of a unary request, with which a client receives the call's review.
#[derive(Clone)]
pub struct Reviewer {
    /// Collects the reviews of dry runs.
    pub dry_runs: SharedReview,
    /// Gets the review of a refused change. If it returns true, the call is repeated with every consequence accepted.
    pub ask: Option<fn(&v1::Review) -> bool>,
}

impl Reviewer {
    /// Handles a call's result, which is the response's metadata or the error. Returns whether `request` is to be sent
    /// again, with the acceptance that this function has added to it.
    pub(crate) fn repeats(&self, result: Result<&MetadataMap, &Status>, request: &mut MetadataMap) -> bool {
        let review = match result {
            Ok(metadata) => {
                self.dry_runs.add(of(metadata));
                return false;
            }
            Err(status) if error::info(status).reason == Reason::ConsequencesNotAccepted => {
                of(status.metadata())
            }
            Err(_) => return false,
        };
        let before = request.get(ACCEPT_KEY).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let is_new = |one: &v1::Consequence| !one.accepted && before.split(',').all(|kind| kind != one.kind);
        if !review.consequences.iter().any(is_new) || !self.ask.is_some_and(|ask| ask(&review)) {
            return false;
        }
        let all = format!("{before},{}", review.kinds());
        all.trim_start_matches(',').parse().map(|value| request.insert(ACCEPT_KEY, value)).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(review: &v1::Review) -> Status {
        let shared = SharedReview::default();
        shared.add(review.clone());
        let mut status = review.check().unwrap_err();
        *status.metadata_mut() = shared.metadata().unwrap();
        status
    }

    #[test]
    fn a_refusal_names_only_what_is_not_accepted() {
        let found = [Kind::DataLoss.because("a"), Kind::NoBackup.because("b"), Kind::DataLoss.because("c")];
        let status = refusal(&v1::Review::new(&found, &Accepted::parse("no_backup")));
        assert!(status.message().ends_with(": a; c (--accept-data-loss)"), "{status}");
        assert_eq!(error::info(&status).metadata["accept"], "data_loss");
        assert_eq!(of(status.metadata()).kinds(), "data_loss,no_backup");
        assert!(v1::Review::new(&found, &Accepted::parse("no_backup,data_loss")).check().is_ok());
    }

    #[test]
    fn long_descriptions_are_cut_between_characters() {
        let found = [Kind::DataLoss.because("ệ".repeat(9_000)), Kind::NoPitr.because("short")];
        let review = v1::Review::new(&found, &Accepted::default());
        assert!(review.encoded_len() < DESCRIPTIONS_BYTES_MAX);
        assert!(review.consequences[0].description.ends_with("ệ ..."));
        assert_eq!(review.consequences[1].description, "short");
    }

    #[test]
    fn a_call_is_repeated_only_after_a_yes_and_only_once_for_a_kind() {
        let status = refusal(&v1::Review::new(&[Kind::DataLoss.because("a")], &Accepted::default()));
        let reviewer =
            |ask: Option<fn(&v1::Review) -> bool>| Reviewer { dry_runs: SharedReview::default(), ask };
        let mut request = accepting(Request::new(()), &Accepted::parse("no_pitr")).into_parts().0;
        assert!(!reviewer(None).repeats(Err(&status), &mut request));
        assert!(!reviewer(Some(|_| false)).repeats(Err(&status), &mut request));
        assert!(reviewer(Some(|_| true)).repeats(Err(&status), &mut request));
        assert_eq!(request.get(ACCEPT_KEY).unwrap(), "no_pitr,data_loss");
        assert!(!reviewer(Some(|_| true)).repeats(Err(&status), &mut request));
    }
}
