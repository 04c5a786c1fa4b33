//! Tracks which standbys are reachable, so that reads do not wait for one that is down.
//!
//! ```text
//! read ─► does it answer? (knocked at once a second) ─► is its pool open? ─► lent
//!              └─ no: the next standby, then the primary       └─ no: does it let a session in? ─► lent
//!                                                                        └─ no: likewise, and it is left alone for a while
//! ```
//! One that starts, or has not heard of a new database or credential yet, lets nobody in.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use sqlx::PgPool;
use tokio::{net::TcpStream, time::timeout};

use crate::{Host, TenantId};

/// How long a knock may take, and how long what came of it is believed.
const KNOCK: Duration = Duration::from_secs(1);
/// For a session, TLS and login included.
const LOGIN: Duration = Duration::from_secs(2);
/// For one that lets nobody in.
const REST: Duration = Duration::from_secs(5);

/// The order in which a tenant tries the standbys. It differs between tenants, which spreads their reads.
pub(super) fn in_order<'a>(
    standbys: &'a [Host],
    tenant: &TenantId,
) -> impl Iterator<Item = &'a Host> + use<'a> {
    let first = match standbys.len() {
        0 | 1 => 0,
        count => tenant.as_str().bytes().map(usize::from).sum::<usize>() % count,
    };
    standbys[first..].iter().chain(&standbys[..first])
}

/// What is known of each standby.
#[derive(Default)]
pub(super) struct StandbyTracker(Mutex<HashMap<Host, StandbyStatus>>);

struct StandbyStatus {
    answers: bool,
    until: Instant,
}

impl StandbyTracker {
    /// Whether somebody listens there, or did a second ago.
    pub(super) async fn answers(&self, host: &Host) -> bool {
        let now = Instant::now();
        if let Some(known) = self.0.lock().get_mut(host) {
            if now < known.until {
                return known.answers;
            }
            // One knocks; the others go by the last word meanwhile.
            known.until = now + KNOCK;
        }
        let knocked = timeout(KNOCK, TcpStream::connect((host.host.as_str(), host.port))).await;
        let answers = matches!(knocked, Ok(Ok(_)));
        self.note(host, answers, KNOCK);
        answers
    }

    /// Whether it lets this pool's sessions in.
    pub(super) async fn lets_in(&self, host: &Host, pool: &PgPool) -> bool {
        let is_in = matches!(timeout(LOGIN, pool.acquire()).await, Ok(Ok(_)));
        if !is_in {
            self.note(host, false, REST);
        }
        is_in
    }

    fn note(&self, host: &Host, answers: bool, holds: Duration) {
        let until = Instant::now() + holds;
        self.0.lock().insert(host.clone(), StandbyStatus { answers, until });
    }
}
