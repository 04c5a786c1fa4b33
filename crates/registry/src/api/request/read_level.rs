//! Parses the read consistency level that a caller requests, and applies its staleness bound.

use std::time::Duration;

use reeve_convert::BadField;
use reeve_convert::time;
use reeve_domain::Revision;
use reeve_proto::v1;
use reeve_proto::v1::read_level::Level as Wire;
use tonic::Status;

use crate::api::context::StateRead;
use crate::api::status;
pub(crate) use reeve_consensus::ReadConsistency;

/// The default staleness bound for the reads that a node still serves when it cannot reach a quorum.
pub(crate) const BOUND_DEFAULT: Duration = Duration::from_secs(10);
/// How long a node keeps serving bounded reads after it loses contact with a quorum. The responses are marked as stale.
const STALE_MAX: Duration = Duration::from_secs(15 * 60);

/// The largest useful staleness bound.
const BOUND_MAX: Duration = Duration::from_secs(3600);

/// Parses the level, or returns the call's default if none is set.
pub(crate) fn level(
    wire: Option<&v1::ReadLevel>,
    default: ReadConsistency,
) -> Result<ReadConsistency, BadField> {
    let Some(wire) = wire.and_then(|wire| wire.level.as_ref()) else {
        return Ok(default);
    };
    Ok(match wire {
        Wire::Linearizable(_) => ReadConsistency::Linearizable,
        Wire::AtLeastRevision(revision) => ReadConsistency::AtLeast(Revision(*revision)),
        Wire::Stale(_) => ReadConsistency::Stale,
        Wire::Bounded(bound) => {
            let bound = time::length(bound).filter(|bound| *bound <= BOUND_MAX);
            ReadConsistency::Bounded(
                bound.ok_or_else(|| BadField::new("read.bounded", "must be between 0 and 1 h"))?,
            )
        }
    })
}

/// Refuses a stale read if this node last reached a quorum more than `STALE_MAX` ago, or has never reached one. Reads
/// at level `Stale` or `AtLeast` are exempt: they are served, and marked as stale.
pub(crate) fn check_staleness(reading: &StateRead, level: ReadConsistency) -> Result<(), Status> {
    let within = reading.staleness.is_some_and(|staleness| staleness <= STALE_MAX);
    let takes_any = matches!(level, ReadConsistency::Stale | ReadConsistency::AtLeast(_));
    if !reading.freshness.stale || within || takes_any {
        return Ok(());
    }
    Err(status::behind("this node has had no contact with a quorum for too long; try another node"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_parsed_and_the_staleness_bound_is_limited() {
        let wire = |level| v1::ReadLevel { level: Some(level) };
        let bounded = |seconds| wire(Wire::Bounded(prost_types::Duration { seconds, nanos: 0 }));
        let ask = |wire: &v1::ReadLevel| level(Some(wire), ReadConsistency::Linearizable);
        assert_eq!(level(None, ReadConsistency::Stale), Ok(ReadConsistency::Stale));
        assert_eq!(ask(&v1::ReadLevel { level: None }), Ok(ReadConsistency::Linearizable));
        assert_eq!(ask(&wire(Wire::AtLeastRevision(7))), Ok(ReadConsistency::AtLeast(Revision(7))));
        assert_eq!(ask(&bounded(5)), Ok(ReadConsistency::Bounded(Duration::from_secs(5))));
        assert_eq!(ask(&bounded(-5)).unwrap_err().field, "read.bounded");
        assert_eq!(ask(&bounded(3601)).unwrap_err().field, "read.bounded");
    }
}
