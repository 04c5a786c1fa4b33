//! The simulated network between the nodes, and the faults of each link.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_proto::internal::v1::peer_service_server::PeerServiceServer;

use super::executor::{TaskOwner, here, now_ns};
use super::runtime::time::sleep;
use crate::PeerServer;
use crate::tests::sim::history::{Event, note};

/// TCP's retransmission delay.
const RESEND_MS: std::ops::Range<u64> = 200..700;
/// How often a blocked message checks whether its link has been restored.
const POLL_INTERVAL: Duration = Duration::from_millis(40);

/// A running node's peer service.
#[derive(Clone)]
pub struct Listener {
    pub owner: TaskOwner,
    pub service: PeerServiceServer<PeerServer>,
}

/// All links. Each direction of a link has its own faults.
#[derive(Clone, Default)]
pub struct Net(Arc<Mutex<Links>>);

#[derive(Default)]
struct Links {
    listeners: BTreeMap<u64, Listener>,
    cut: BTreeSet<(u64, u64)>,
    slow_ms: BTreeMap<(u64, u64), u64>,
    lossy_percent: BTreeMap<(u64, u64), u64>,
    /// Each link's epoch, which `break_streams` increments. A stream that was opened in an earlier epoch is dead, but
    /// neither end of the stream is notified.
    broken: BTreeMap<(u64, u64), u64>,
    doubles_percent: u64,
}

/// The time after which keepalive pings detect a dead connection.
pub const PINGS: Duration = Duration::from_secs(10);

/// The result of sending a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    Arrives,
    /// The message is dropped silently.
    Lost,
    /// The sender gets an error at once.
    Refused,
}

impl Net {
    pub fn open(&self, node: u64, listener: Listener) {
        self.0.lock().listeners.insert(node, listener);
    }

    pub fn close(&self, node: u64) {
        self.0.lock().listeners.remove(&node);
    }

    pub fn listener(&self, node: u64) -> Option<Listener> {
        self.0.lock().listeners.get(&node).cloned()
    }

    pub fn cut(&self, from: u64, to: u64) {
        self.0.lock().cut.insert((from, to));
    }

    pub fn mend(&self, from: u64, to: u64) {
        self.0.lock().cut.remove(&(from, to));
    }

    pub fn is_cut(&self, from: u64, to: u64) -> bool {
        self.0.lock().cut.contains(&(from, to))
    }

    pub fn slow(&self, from: u64, to: u64, ms: u64) {
        self.0.lock().slow_ms.insert((from, to), ms);
    }

    pub fn lossy(&self, from: u64, to: u64, percent: u64) {
        self.0.lock().lossy_percent.insert((from, to), percent);
    }

    pub fn double(&self, percent: u64) {
        self.0.lock().doubles_percent = percent;
    }

    /// Silently kills the existing streams in this direction. New streams work.
    pub fn break_streams(&self, from: u64, to: u64) {
        *self.0.lock().broken.entry((from, to)).or_default() += 1;
    }

    /// The epoch of a stream that is opened now.
    pub fn epoch(&self, from: u64, to: u64) -> u64 {
        self.0.lock().broken.get(&(from, to)).copied().unwrap_or_default()
    }

    /// Ends every fault.
    pub fn heal(&self) {
        let mut links = self.0.lock();
        links.cut.clear();
        links.slow_ms.clear();
        links.lossy_percent.clear();
        links.doubles_percent = 0;
    }

    /// Decides at random whether a message is duplicated.
    pub fn doubles(&self) -> bool {
        let percent = self.0.lock().doubles_percent;
        here().is_some_and(|core| core.chance.lock().percent(percent))
    }

    /// Picks a random latency for a message that is not lost.
    pub fn delay(&self, from: u64, to: u64) -> Duration {
        let slow = self.0.lock().slow_ms.get(&(from, to)).copied();
        let Some(core) = here() else { return Duration::ZERO };
        let mut chance = core.chance.lock();
        let micros = chance.between(80..1_500);
        // Occasionally a message is so late that many others overtake it.
        let late = if chance.percent(2) { chance.between(1..40) } else { 0 };
        let slow = slow.map_or(0, |ms| chance.between(ms / 2..ms + 1));
        Duration::from_micros(micros + 1_000 * (late + slow))
    }

    /// Waits for a message's transit time, and returns whether it arrived.
    pub async fn carry(&self, from: u64, to: u64, call: &'static str) -> Delivery {
        let fate = self.carry_quietly(from, to).await;
        let fate_name = match fate {
            Delivery::Arrives => "arrives",
            Delivery::Lost => "lost",
            Delivery::Refused => "refused",
        };
        note(Event::Message { from, to, call, fate: fate_name });
        fate
    }

    async fn carry_quietly(&self, from: u64, to: u64) -> Delivery {
        let Some(core) = here() else { return Delivery::Lost };
        let lossy = self.0.lock().lossy_percent.get(&(from, to)).copied();
        if core.chance.lock().percent(lossy.unwrap_or_default()) {
            let (gone, wait) = {
                let mut chance = core.chance.lock();
                (chance.percent(40), chance.between(RESEND_MS))
            };
            if gone {
                return Delivery::Lost;
            }
            sleep(Duration::from_millis(wait)).await;
        }
        if self.is_cut(from, to) {
            let drawn = core.chance.lock().between(0..10);
            match drawn {
                0..2 => return Delivery::Refused,
                2..7 => return Delivery::Lost,
                // TCP retransmits until the link is restored, so an old message arrives late.
                _ => {
                    while self.is_cut(from, to) {
                        sleep(POLL_INTERVAL).await;
                    }
                }
            }
        }
        sleep(self.delay(from, to)).await;
        match self.is_cut(from, to) {
            true => Delivery::Lost,
            false => Delivery::Arrives,
        }
    }

    /// The arrival time of a stream message that is sent now. A stream keeps its order, so the result is never earlier
    /// than `before`, the arrival time of the previous message.
    pub fn arrival(&self, from: u64, to: u64, before: u64) -> u64 {
        let Some(core) = here() else { return 0 };
        let lossy = self.0.lock().lossy_percent.get(&(from, to)).copied();
        let lost = core.chance.lock().percent(lossy.unwrap_or_default());
        let resent = match lost {
            true => core.chance.lock().between(RESEND_MS) * 1_000_000,
            false => 0,
        };
        let at = now_ns() + self.delay(from, to).as_nanos() as u64 + resent;
        at.max(before)
    }

    /// Whether the link is up in this direction.
    pub fn is_open(&self, from: u64, to: u64) -> bool {
        !self.is_cut(from, to)
    }

    pub fn is_dead(&self, from: u64, to: u64, epoch: u64) -> bool {
        self.epoch(from, to) != epoch
    }
}
