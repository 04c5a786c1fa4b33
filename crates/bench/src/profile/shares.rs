//! Builds tables that show what percentage of a profile's samples belongs to each component and to each thread.
//!
//! Each profiled workload has its own column.

use std::collections::BTreeMap;

use super::Profile;
use super::components::{ELSEWHERE, component_of};
use super::fold::{Stack, Stacks};

/// A row that is below this percentage in every workload is merged into the row "other".
const PERCENT_MIN: f64 = 0.5;

/// Returns two Markdown tables: the samples by component, and the samples by thread.
pub fn markdown(profiles: &[Profile]) -> String {
    let by_component = table("Component", profiles, |stack| component_of(&stack.frames).to_owned());
    let threads = table("Thread", profiles, |stack| format!("`{}`", crew(stack.thread)));
    format!("{by_component}\n{threads}")
}

fn table(head: &str, profiles: &[Profile], of: impl Fn(&Stack) -> String) -> String {
    let loads: Vec<_> = profiles.iter().map(|profile| profile.load).collect();
    let columns: Vec<_> = (profiles.iter()).map(|profile| percents(&profile.stacks, &of)).collect();
    let mut text = format!("| {head} | {} |\n|---|{}\n", loads.join(" | "), "---|".repeat(loads.len()));
    for (name, shares) in rows(&columns) {
        let cells: Vec<_> = shares.iter().map(|share| format!("{share:.1} %")).collect();
        text += &format!("| {name} | {} |\n", cells.join(" | "));
    }
    text
}

/// A thread's name without its number: `sled-io-3` becomes `sled-io`.
fn crew(thread: &str) -> &str {
    match thread.rsplit_once('-') {
        Some((crew, number)) if !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit()) => crew,
        _ => thread,
    }
}

/// Groups one workload's samples by the name that `of` returns, and computes each group's percentage.
fn percents(stacks: &Stacks, of: impl Fn(&Stack) -> String) -> BTreeMap<String, f64> {
    let all = stacks.count() as f64;
    let mut shares = BTreeMap::new();
    for stack in stacks.all() {
        *shares.entry(of(&stack)).or_insert(0.0) += 100.0 * stack.count as f64 / all;
    }
    shares
}

/// Sorts the rows by their largest share in any workload. Small and unclassified rows are merged into a last row.
fn rows(columns: &[BTreeMap<String, f64>]) -> Vec<(String, Vec<f64>)> {
    let mut rows = BTreeMap::new();
    for (nth, column) in columns.iter().enumerate() {
        for (name, share) in column {
            rows.entry(name.clone()).or_insert_with(|| vec![0.0; columns.len()])[nth] += share;
        }
    }
    let most = |shares: &[f64]| shares.iter().copied().fold(0.0, f64::max);
    let is_listed = |name: &str, shares: &[f64]| name != ELSEWHERE && most(shares) >= PERCENT_MIN;
    let (mut listed, others): (Vec<_>, Vec<_>) =
        rows.into_iter().partition(|(name, shares)| is_listed(name, shares));
    listed.sort_by(|(_, a), (_, b)| most(b).total_cmp(&most(a)));
    if !others.is_empty() {
        let sum = |nth: usize| others.iter().map(|(_, shares)| shares[nth]).sum();
        listed.push((ELSEWHERE.to_owned(), (0..columns.len()).map(sum).collect()));
    }
    listed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_computed_per_workload_and_small_rows_are_merged() {
        let profile = |load, folded| Profile { load, stacks: Stacks::of_folded(folded) };
        let text = markdown(&[
            profile(
                "write",
                "consensus;reeve_domain::apply 600\narchive;sled::flush 397\nx;sha2::f 2\nx;y 1\n",
            ),
            profile("resolve", "reeve-registry;h2::poll 3\nreeve-registry;reeve_domain::find 1\n"),
        ]);
        let wanted = "\
| Component | write | resolve |
|---|---|---|
| HTTP/2 (`h2`, `hyper`, `tonic`, `tower`) | 0.0 % | 75.0 % |
| `reeve_domain` | 60.0 % | 25.0 % |
| archive, `sled` | 39.7 % | 0.0 % |
| other | 0.3 % | 0.0 % |

| Thread | write | resolve |
|---|---|---|
| `reeve-registry` | 0.0 % | 100.0 % |
| `consensus` | 60.0 % | 0.0 % |
| `archive` | 39.7 % | 0.0 % |
| other | 0.3 % | 0.0 % |
";
        assert_eq!(text, wanted);
        let names = ["sled-io-12", "tokio-rt-worker", "a-", "archive"].map(crew);
        assert_eq!(names, ["sled-io", "tokio-rt-worker", "a-", "archive"]);
    }
}
