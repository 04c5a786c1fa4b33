//! Every row whose insert was acknowledged still exists after the faults.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use reeve_local::Postgres;

use crate::violation::Violation;
use crate::workloads::row_writers::AckedRow;

/// Queries one member for the ids of the rows that the test's writers inserted.
pub async fn observe(member: &Postgres, database: &str) -> Result<BTreeSet<String>> {
    let ids = member.ask(database, "SELECT text FROM note WHERE hospital = 'writer'").await?;
    Ok(ids.lines().map(str::to_owned).collect())
}

/// Checks that every row in `acked` is in `present`. The caller must read `present` from the primary, after the rows
/// were acknowledged.
pub fn verify(acked: &[AckedRow], present: &BTreeSet<String>) -> Result<()> {
    ensure!(!acked.is_empty(), "no row was acknowledged");
    let lost: Vec<&AckedRow> = acked.iter().filter(|row| !present.contains(&row.id)).collect();
    if let Some(first) = lost.first() {
        bail!(Violation(format!(
            "acked_rows_survive: {} of {} acknowledged rows are lost; the first is {}, written on timeline {}",
            lost.len(),
            acked.len(),
            first.id,
            first.timeline
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::violation::is_broken;

    #[test]
    fn missing_acknowledged_row_is_a_violation_but_an_extra_row_is_not() {
        let acked = [AckedRow {
            id: "a".to_owned(),
            timeline: 1,
            began: std::time::Instant::now(),
            ended: std::time::Instant::now(),
        }];
        verify(&acked, &["a".to_owned(), "b".to_owned()].into()).unwrap();
        assert!(is_broken(&verify(&acked, &["b".to_owned()].into()).unwrap_err()));
        assert!(!is_broken(&verify(&[], &BTreeSet::new()).unwrap_err()));
    }
}
