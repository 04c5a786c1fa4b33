//! Remembers the agent's connection probes, so that the audit log does not record them as refused logins.

use std::collections::VecDeque;
use std::net::SocketAddr;

use parking_lot::Mutex;

use super::now_ms;

const PROBES_MAX: usize = 16_384;
const PROBE_MS: i64 = 6_000;

/// The source address and time of each recent probe. PostgreSQL logs no `application_name` for a refused connection,
/// so the address and time are the only way to recognize a refused probe.
static PROBES: Mutex<VecDeque<(SocketAddr, i64)>> = Mutex::new(VecDeque::new());

/// Notes that the agent probes the HBA rules from this address.
pub(crate) fn note_probe(from: SocketAddr) {
    let mut probes = PROBES.lock();
    if probes.len() >= PROBES_MAX {
        probes.pop_front();
    }
    probes.push_back((from, now_ms()));
}

pub(super) fn is_probe(host: &str, port: u16, at_ms: i64) -> bool {
    let Ok(ip) = host.parse() else {
        return false;
    };
    let (from, probes) = (SocketAddr::new(ip, port), PROBES.lock());
    let mut recent = probes.iter().rev().take_while(|(_, at)| at_ms - at < PROBE_MS);
    recent.any(|(own, at)| *own == from && *at <= at_ms)
}
