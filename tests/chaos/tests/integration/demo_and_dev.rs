//! `reeve demo` and `reeve dev` exit as documented and leave nothing behind.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use reeve_local::program;

/// The processes that use a folder: nodes, agents, guards and PostgreSQL.
fn running_in(dir: &str) -> Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    for entry in std::fs::read_dir("/proc")? {
        let process = entry?.path();
        // Ignore errors: many entries of /proc are not processes, and a process may exit meanwhile.
        let command = std::fs::read(process.join("cmdline")).unwrap_or_default();
        let command = String::from_utf8_lossy(&command).replace('\0', " ");
        let works_there = std::fs::read_link(process.join("cwd")).is_ok_and(|cwd| cwd.starts_with(dir));
        if works_there || command.contains(dir) {
            found.insert(command);
        }
    }
    Ok(found)
}

/// Returns the processes that still run after a fleet has stopped.
///
/// If only pgBackRest's workers are left, this function first waits for them to exit. An interrupted base backup
/// leaves the workers running until they notice that their main process has ended.
fn left_running_in(dir: &str) -> Result<BTreeSet<String>> {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let left = running_in(dir)?;
        let only_workers = left.iter().all(|command| command.contains("backup:local"));
        if left.is_empty() || !only_workers || Instant::now() > deadline {
            return Ok(left);
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn demo_exits_successfully_by_itself() -> Result<()> {
    let home = tempfile::tempdir()?;
    let output = Command::new(program("reeve")?)
        .args(["demo", "--patients", "50", "--clinic"])
        .arg(program("examples/clinic")?)
        .env("TMPDIR", reachable(&home)?)
        .stdin(Stdio::null())
        .output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "{text}\n{}", String::from_utf8_lossy(&output.stderr));
    ensure!(text.trim_end().ends_with("demo: ok"), "{text}");
    ensure!(text.contains("visits through the web service"), "{text}");
    ensure!(text.contains("patients are back"), "{text}");
    ensure!(text.contains("new visits, 0 missing, 0 gaps"), "{text}");
    ensure!(text.contains("requests, 0 failed, 0 rows lost"), "{text}");
    ensure!(text.contains("paused, 0 hospitals changed"), "{text}");
    ensure!(text.contains(" migrated, 0 failed"), "{text}");
    ensure!(text.contains("write downtime") && text.contains(": 0 acknowledged rows lost"), "{text}");
    let mut shown = output.stdout.iter().chain(&output.stderr);
    ensure!(
        !shown.any(|byte| b"\x1b\r".contains(byte)),
        "a spinner or colour was printed without a terminal: {text:?}"
    );
    let left = left_running_in(&home.path().display().to_string())?;
    ensure!(left.is_empty(), "still running: {left:?}");

    let output = Command::new(program("reeve")?).args(["demo", "--examples", "/nowhere"]).output()?;
    let text = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success() && text.contains("/nowhere"), "no clear reason: {text}");
    Ok(())
}

#[test]
fn a_development_fleet_is_gone_after_an_interrupt() -> Result<()> {
    let home = tempfile::tempdir()?;
    let (_, tenants) = run_dev(reachable(&home)?, &[], &["tenant", "ls"])?;
    ensure!(tenants.contains("cho-ray"), "the CLI cannot reach the fleet with the saved context: {tenants}");
    Ok(())
}

/// Starts `reeve dev`, runs one command against it, and interrupts `reeve dev`. Returns the banner of `reeve dev` and
/// the command's output.
pub(super) fn run_dev(home: &Path, options: &[&str], command: &[&str]) -> Result<(String, String)> {
    let context = home.join("config.toml");
    let mut dev = Command::new(program("reeve")?)
        .args(["dev", "--nodes", "1", "--regions", "vn", "--tenants", "1"])
        .args(options)
        .env("TMPDIR", home)
        .env("REEVE_CONFIG", &context)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines = BufReader::new(dev.stdout.take().context("no output")?).lines();
    let mut banner = String::new();
    while !banner.contains("Press Ctrl-C to stop") {
        banner.push_str(&lines.next().context("`reeve dev` exited early")??);
        banner.push('\n');
    }
    let running = running_in(&home.display().to_string())?;
    let output = Command::new(program("reeve")?).args(command).env("REEVE_CONFIG", &context).output()?;

    let pid = dev.id().to_string();
    ensure!(Command::new("kill").args(["-INT", &pid]).status()?.success(), "cannot send SIGINT");
    let rest: Vec<String> = lines.collect::<Result<_, _>>()?;
    ensure!(dev.wait()?.success(), "{rest:?}");
    ensure!(banner.contains("WARNING"), "{banner}");
    ensure!(!running.is_empty(), "nothing ran");
    let left = left_running_in(&home.display().to_string())?;
    ensure!(left.is_empty(), "still running: {left:?}");
    Ok((banner, String::from_utf8_lossy(&output.stdout).into_owned()))
}

/// Makes the folder traversable, because PostgreSQL's user must reach the fleet's folder inside it.
pub(super) fn reachable(home: &tempfile::TempDir) -> Result<&Path> {
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(home.path(), std::fs::Permissions::from_mode(0o755))?;
    Ok(home.path())
}
