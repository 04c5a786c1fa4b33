//! A bounded queue in which an agent's messages wait to be proposed, so that they do not delay the agent's heartbeats.
//!
//! A full queue drops new messages. Use this queue only for messages that the agent repeats anyway.

use tokio::sync::mpsc;

/// An agent splits a round of health reports into several messages. The queue has room for one round from an agent
/// with the maximum number of databases, plus a margin.
const QUEUE_MAX: usize = 24;

/// The sending half of the queue.
pub(super) struct SideQueue<T>(mpsc::Sender<T>);

/// Creates an empty queue and its receiver.
pub(super) fn lane<T>() -> (SideQueue<T>, mpsc::Receiver<T>) {
    let (put, waiting) = mpsc::channel(QUEUE_MAX);
    (SideQueue(put), waiting)
}

impl<T> SideQueue<T> {
    /// Enqueues without waiting. Drops the message if the queue is full.
    pub(super) fn put(&self, message: T) {
        // The agent repeats a dropped message in the next round.
        let _ = self.0.try_send(message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn put_never_waits_and_drops_messages_when_the_queue_is_full() {
        let (lane, mut waiting) = lane();
        for number in 0..QUEUE_MAX + 10 {
            lane.put(number);
        }
        drop(lane);
        let mut came = Vec::new();
        while let Some(number) = waiting.recv().await {
            came.push(number);
        }
        assert_eq!(came, (0..QUEUE_MAX).collect::<Vec<_>>(), "the queued messages arrive in order");
    }
}
