//! Audit log timestamps never decrease, whatever the machines' clocks do.

use anyhow::{Context, Result, ensure};
use reeve_domain::audit::Verifier;

use super::audit_chain_whole::Observation;

/// Returns the newest timestamp, in milliseconds since the Unix epoch.
pub fn verify(seen: &Observation) -> Result<u64> {
    let mut newest = 0;
    for shards in &seen.nodes {
        for (name, records) in shards {
            let (mut verifier, mut last) = (Verifier::new(name), 0);
            for record in records {
                let shown = verifier.check(record)?;
                ensure!(
                    shown.stamp.0 >= last,
                    "record {} of {name} has a timestamp {} ms earlier than its predecessor's",
                    shown.sequence,
                    last - shown.stamp.0
                );
                last = shown.stamp.0;
            }
            newest = newest.max(last);
        }
    }
    (newest > 0).then_some(newest).context("there are no audit records")
}
