//! Reads a process's resident memory, and values from its metrics page.

use anyhow::{Context, Result};

/// The resident set of a process, in bytes.
pub fn resident(pid: i32) -> Result<u64> {
    memory(pid, "VmRSS:")
}

/// The peak resident set of a process, in bytes.
pub fn peak_resident(pid: i32) -> Result<u64> {
    memory(pid, "VmHWM:")
}

fn memory(pid: i32, field: &str) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))
        .with_context(|| format!("reading the memory of {pid}"))?;
    parse(&status, field).with_context(|| format!("no {field} in {status:?}"))
}

fn parse(status: &str, field: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1_024)
}

/// Finds the first series of the metric `name` in which some label has the value `label`. Returns the value of that
/// series, or 0 if there is no such series.
pub fn metric(page: &str, name: &str, label: &str) -> f64 {
    let quoted = format!("\"{label}\"");
    let mut lines = page.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix('{'));
    let value = lines.find_map(|rest| {
        let (labels, value) = rest.split_once('}')?;
        labels.contains(&quoted).then(|| value.trim().parse().ok()).flatten()
    });
    value.unwrap_or_default()
}

/// Returns the value of a metric without labels, or 0 if the page lacks the metric.
pub fn gauge(page: &str, name: &str) -> f64 {
    let value = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok();
    page.lines().find_map(value).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_in_bytes_and_a_missing_process_is_an_error() {
        assert_eq!(parse("Name:\ta\nVmRSS:\t     12 kB\nVmData: 1 kB\n", "VmRSS:"), Some(12_288));
        assert_eq!(parse("Name:\ta\n", "VmRSS:"), None);
        assert!(resident(i32::try_from(std::process::id()).unwrap()).unwrap() > 0);
        assert!(resident(-1).is_err());
    }

    #[test]
    fn metric_is_selected_by_its_label() {
        let page =
            "# TYPE a_sum\na_sum{op=\"install\"} 1\na_sum{op=\"write\"} 2.5\na_sum_more{op=\"write\"} 9\n";
        assert_eq!(metric(page, "a_sum", "write"), 2.5);
        assert_eq!(metric(page, "a_sum", "read"), 0.0);
        assert_eq!(gauge("# TYPE b gauge\nb_more 1\nb 7\n", "b"), 7.0);
        assert_eq!(gauge(page, "a_sum"), 0.0);
    }
}
