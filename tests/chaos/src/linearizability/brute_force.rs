//! A slow, simple reference checker that tries every order.

use super::{Completion, EventOf, Model};

/// Whether one key's operations can be put in a sequential order in which the model allows every recorded response.
pub fn is_linearizable<M: Model>(events: &[EventOf<M>]) -> bool {
    let open: Vec<_> = events.iter().filter(|event| !matches!(event.answer, Completion::Failed)).collect();
    some_order::<M>(&M::State::default(), &open)
}

fn some_order<M: Model>(state: &M::State, open: &[&EventOf<M>]) -> bool {
    if open.iter().all(|event| event.response().is_none()) {
        return true;
    }
    (0..open.len()).any(|at| {
        let next = open[at];
        // An operation can be next only if no remaining operation ended before this one began.
        let is_first = open.iter().all(|other| other.over_ns() >= next.sent_ns);
        let Some(after) = M::step(state, &next.op, next.response()).filter(|_| is_first) else {
            return false;
        };
        let rest: Vec<_> =
            open.iter().enumerate().filter(|(i, _)| *i != at).map(|(_, event)| *event).collect();
        some_order::<M>(&after, &rest)
    })
}
