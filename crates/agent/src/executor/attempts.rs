//! Tracks each operation's latest attempt, so that a superseded attempt stops acting.

use std::collections::HashMap;

use parking_lot::Mutex;
use reeve_proto::v1::StepKey;
use reeve_proto::v1::step_key::Direction;
use tokio::sync::Notify;

/// The latest attempt of each operation that this agent process has received.
#[derive(Default)]
pub(crate) struct LatestAttempts {
    tries: Mutex<HashMap<String, AttemptPosition>>,
    noted: Notify,
}

/// How far an operation had progressed when the registry ordered an attempt. Every forward step counts as earlier than
/// every undo step. Apart from that, positions are compared by step and then by attempt.
///
/// A newer epoch resets the position, because a registry that was restored from a snapshot may have lost the
/// operation's progress.
#[derive(Clone, Copy, PartialEq, Eq)]
struct AttemptPosition {
    epoch: u64,
    back: bool,
    step: u32,
    attempt: u32,
}

impl AttemptPosition {
    fn of(key: &StepKey, epoch: u64) -> AttemptPosition {
        AttemptPosition {
            epoch,
            back: key.direction() == Direction::Undo,
            step: key.step,
            attempt: key.attempt,
        }
    }

    /// Whether `self` supersedes `running`. An undo step supersedes a forward step, and a later attempt supersedes an
    /// earlier attempt at the same step.
    fn ends(&self, running: &AttemptPosition) -> bool {
        let same_step = (self.back, self.step) == (running.back, running.step);
        (self.back && !running.back) || (same_step && self.attempt > running.attempt)
    }
}

impl LatestAttempts {
    /// Records that the registry has ordered an attempt. Returns false if the order is outdated, such as an order for
    /// a forward step that arrives after a rollback.
    pub(crate) fn note(&self, key: &StepKey, epoch: u64, undo_begun: bool) -> bool {
        let this = AttemptPosition::of(key, epoch);
        let mut tries = self.tries.lock();
        let known = tries.get(&key.operation_id).copied();
        let further = match known {
            Some(known) if known.epoch != epoch => known.epoch > epoch,
            Some(known) if known.back => !this.back,
            Some(known) if !this.back => (this.step, this.attempt) < (known.step, known.attempt),
            _ => undo_begun && !this.back,
        };
        if !further {
            tries.insert(key.operation_id.clone(), this);
            self.noted.notify_waiters();
        }
        !further
    }

    pub(crate) fn is(&self, key: &StepKey, epoch: u64) -> bool {
        self.tries.lock().get(&key.operation_id) == Some(&AttemptPosition::of(key, epoch))
    }

    /// Returns once this running attempt is superseded.
    pub(crate) async fn superseded(&self, key: &StepKey, epoch: u64) {
        let this = AttemptPosition::of(key, epoch);
        loop {
            // Subscribe before checking, so that no later update is missed.
            let noted = self.noted.notified();
            let latest = self.tries.lock().get(&key.operation_id).copied();
            if latest.is_some_and(|latest| latest.ends(&this)) {
                return;
            }
            noted.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(direction: Direction, step: u32, attempt: u32) -> StepKey {
        StepKey { operation_id: "op_0000000000000001".into(), step, attempt, direction: direction as i32 }
    }

    #[test]
    fn a_superseded_order_does_not_act() {
        let latest = LatestAttempts::default();
        let first = key(Direction::Forward, 1, 1);
        assert!(latest.note(&first, 1, false) && latest.is(&first, 1));
        let second = key(Direction::Forward, 1, 2);
        assert!(latest.note(&second, 1, false));
        assert!(!latest.is(&first, 1), "an older attempt must not act");
        assert!(!latest.note(&first, 1, false), "an older attempt must not be resumed");
        let back = key(Direction::Undo, 1, 1);
        assert!(latest.note(&back, 1, false) && !latest.is(&second, 1));
        assert!(!latest.note(&key(Direction::Forward, 2, 1), 1, false), "no forward step after an undo");
        assert!(latest.note(&key(Direction::Undo, 0, 1), 1, false));
    }

    #[test]
    fn a_running_attempt_is_superseded_only_by_an_undo_or_a_later_attempt() {
        let made = |direction, step, attempt| AttemptPosition::of(&key(direction, step, attempt), 1);
        let running = made(Direction::Forward, 3, 2);
        assert!(made(Direction::Undo, 2, 1).ends(&running));
        assert!(made(Direction::Forward, 3, 3).ends(&running));
        assert!(!running.ends(&running), "a repeated order supersedes nothing");
        assert!(!made(Direction::Forward, 3, 1).ends(&running));
        let back = made(Direction::Undo, 3, 1);
        assert!(!back.ends(&back) && !running.ends(&back));
    }

    #[test]
    fn a_rollback_does_not_go_forward_again_after_a_restart() {
        let latest = LatestAttempts::default();
        assert!(!latest.note(&key(Direction::Forward, 1, 3), 1, true));
        assert!(latest.note(&key(Direction::Undo, 0, 1), 1, true));
    }

    #[test]
    fn a_newer_epoch_resets_the_position_and_an_older_epoch_is_rejected() {
        let latest = LatestAttempts::default();
        assert!(latest.note(&key(Direction::Forward, 4, 1), 1, false));
        assert!(latest.note(&key(Direction::Undo, 3, 1), 1, false));
        let again = key(Direction::Forward, 2, 1);
        assert!(latest.note(&again, 9, false) && latest.is(&again, 9));
        assert!(!latest.note(&key(Direction::Undo, 2, 1), 1, false));
        assert!(latest.is(&again, 9), "an older epoch must not replace the latest attempt");
    }
}
