//! Checks that a program missed no change while its watch stream broke and was reopened.

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

/// Checks the watch events that a program printed. The initial listing must arrive exactly once. Each revision in
/// `changes` that is newer than the listing must also arrive exactly once. Each new stream must resume after the last
/// revision that the program received.
pub fn verify(output: &[Value], changes: &[u64]) -> Result<()> {
    let mut stands_at = 0;
    let mut listed = None;
    let mut received = Vec::new();
    for line in output.iter().filter(|line| line["event"] == "watch") {
        let revision = || line["revision"].as_u64().with_context(|| format!("no revision: {line}"));
        match line["kind"].as_str().unwrap_or_default() {
            "opened" => ensure!(revision()? == stands_at, "the watch must resume after {stands_at}: {line}"),
            "initial_done" => {
                ensure!(listed.is_none(), "the program listed twice: {line}");
                stands_at = revision()?;
                listed = Some(stands_at);
            }
            "delta" => {
                ensure!(revision()? > stands_at, "a change is not newer than revision {stands_at}: {line}");
                stands_at = revision()?;
                received.push(stands_at);
            }
            "bookmark" => {
                ensure!(
                    revision()? == 0 || revision()? >= stands_at,
                    "a bookmark is below revision {stands_at}: {line}"
                );
                stands_at = stands_at.max(revision()?);
            }
            "broken" => {}
            _ => bail!("the watch could not resume: {line}"),
        }
    }
    let listed = listed.context("the program never completed a listing")?;
    for change in changes.iter().filter(|change| **change > listed) {
        ensure!(received.contains(change), "change {change} was not received: {received:?}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn watch(lines: &[(&str, u64)]) -> Vec<Value> {
        let line =
            |(kind, revision): &(&str, u64)| json!({"event": "watch", "kind": kind, "revision": revision});
        lines.iter().map(line).collect()
    }

    const GOOD: [(&str, u64); 8] = [
        ("opened", 0),
        ("bookmark", 0),
        ("initial_done", 10),
        ("delta", 11),
        ("bookmark", 12),
        ("broken", 0),
        ("opened", 12),
        ("delta", 13),
    ];

    #[test]
    fn watch_that_resumes_after_its_last_revision_passes() {
        verify(&watch(&GOOD), &[9, 11, 13]).unwrap();
    }

    #[test]
    fn missing_change_is_detected() {
        for changes in [[11, 12], [13, 14]] {
            let message = verify(&watch(&GOOD), &changes).unwrap_err().to_string();
            assert!(message.contains("was not received"), "{message}");
        }
    }

    #[test]
    fn invalid_event_sequences_are_detected() {
        for (at, line) in [
            (2, ("delta", 10)),        // the listing never completes
            (3, ("delta", 10)),        // a listed revision is repeated
            (4, ("bookmark", 9)),      // the revision decreases
            (4, ("lagged", 11)),       // the watcher fell behind
            (4, ("compacted", 11)),    // the history was compacted
            (6, ("opened", 0)),        // the watch restarts from zero
            (6, ("opened", 11)),       // the watch resumes from an older revision
            (7, ("initial_done", 13)), // the listing is repeated
            (7, ("delta", 12)),        // a change is not newer than the last bookmark
        ] {
            let mut lines = GOOD;
            lines[at] = line;
            assert!(verify(&watch(&lines), &[]).is_err(), "{line:?} at {at} passed");
        }
        assert!(verify(&[], &[]).is_err(), "empty output must fail");
    }
}
