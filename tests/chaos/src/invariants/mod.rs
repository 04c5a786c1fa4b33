//! The invariants, one per file. A file defines the data to observe, the check on that data, and the mutants that the
//! check must detect. A mutant is a deliberate corruption of the observed data.

pub mod acked_commands_survive;
pub mod acked_rows_survive;
pub mod audit_chain_whole;
pub mod no_role_crosses;
pub mod nodes_agree;
pub mod one_writer_per_group;
pub mod operations_end;
pub mod reads_report_staleness;
pub mod resolve_never_names_a_fenced_host;
pub mod revisions_unique_and_ordered;
pub mod timestamps_monotonic;

use anyhow::{Result, ensure};

use crate::history::History;

/// A named corruption of an invariant's input.
pub type Mutant<T> = (&'static str, fn(&mut T));

/// Checks that `verify` accepts the observation, and that it rejects each mutant of the observation.
pub fn hold<T: Clone>(
    promise: &str,
    history: &History,
    seen: &T,
    verify: impl Fn(&History, &T) -> Result<()>,
    mutants: &[Mutant<T>],
) -> Result<()> {
    verify(history, seen).map_err(|broken| broken.context(format!("{promise} is broken")))?;
    for (name, plant) in mutants {
        let mut mutant = seen.clone();
        plant(&mut mutant);
        ensure!(verify(history, &mutant).is_err(), "{promise} does not notice that {name}");
    }
    Ok(())
}
