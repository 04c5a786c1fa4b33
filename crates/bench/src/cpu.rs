//! Reads the CPU time of processes, to measure how much CPU time the nodes spend per call.

use std::time::Duration;

use anyhow::{Context, Result};

/// Clock ticks per second in `/proc` (USER_HZ).
const TICKS: f64 = 100.0;

/// The CPU time that a process has used so far, in user and kernel mode.
pub fn used(pid: i32) -> Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))
        .with_context(|| format!("reading the processor time of {pid}"))?;
    parse(&stat).with_context(|| format!("no processor time in {stat:?}"))
}

/// The total CPU time of these processes.
pub fn used_by(pids: &[i32]) -> Result<Duration> {
    pids.iter().map(|pid| used(*pid)).sum()
}

/// Adds the user and kernel times, which are fields 14 and 15 of `/proc/PID/stat`. Fields are counted from the last
/// `)`, because field 2 is the command name in parentheses and may contain any character.
fn parse(stat: &str) -> Option<Duration> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_ascii_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let kernel: u64 = fields.next()?.parse().ok()?;
    Some(Duration::from_secs_f64((user + kernel) as f64 / TICKS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_name_may_contain_any_character() {
        let stat = "42 (a) b (c)) S 1 42 42 0 -1 4194560 100 0 0 0 250 50 0 0 20 0 1 0 7 8 9";
        assert_eq!(parse(stat), Some(Duration::from_secs(3)));
        assert_eq!(parse("42 (cut"), None);
    }

    #[test]
    fn cpu_time_is_read_for_this_process_but_not_for_a_missing_one() {
        let own = i32::try_from(std::process::id()).unwrap();
        while used(own).unwrap().is_zero() {}
        assert!(used_by(&[own, own]).unwrap() >= used(own).unwrap());
        assert!(used(-1).is_err());
    }
}
