//! Raises the open-file limit for connections, and reserves some descriptors for the Raft log.

use reeve_pki::RESERVED_MAX;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

/// The number of reserved descriptors. A node needs 512 for the Raft log, snapshots, the archive and peer connections.
/// `RESERVED_MAX` more are for agents and nodes, which may still connect to the API when its connection limit is
/// reached.
const KEPT: usize = 512 + RESERVED_MAX;

/// Raises the open-file limit to its maximum. Returns how many API connections fit within that limit, at most
/// `wanted`. The calculation sets aside `for_web` descriptors for the web listener, but no more than a quarter of the
/// limit.
pub fn for_connections(wanted: usize, for_web: usize) -> usize {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    let current = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(_) => limit.current,
    };
    let fits = fitting(wanted, current.map(|all| all - (all / 4).min(for_web as u64)));
    if fits < wanted {
        warn!(
            configured = wanted,
            effective = fits,
            "limits.connections was lowered to fit this process's open file limit; raise its nofile limit"
        );
    }
    fits
}

/// How many connections fit in the limit. `None` means that there is no limit.
fn fitting(wanted: usize, descriptors: Option<u64>) -> usize {
    let Some(descriptors) = descriptors else {
        return wanted;
    };
    let descriptors = usize::try_from(descriptors).unwrap_or(usize::MAX);
    wanted.min(descriptors.saturating_sub(KEPT).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_descriptors_for_everything_else() {
        assert_eq!(fitting(20_000, None), 20_000);
        assert_eq!(fitting(20_000, Some(1 << 20)), 20_000);
        assert_eq!(fitting(20_000, Some(4_096)), 4_096 - KEPT);
        assert_eq!(fitting(20_000, Some(256)), 1);
        assert_eq!(fitting(10, Some(4_096)), 10);
    }
}
