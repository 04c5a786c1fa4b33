//! `reeve demo` and `reeve dev` exit as documented and leave nothing behind.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use reeve_local::program;

/// Processes that run out of a folder: nodes, agents, PostgreSQL.
fn running_in(dir: &str) -> Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    for entry in std::fs::read_dir("/proc")? {
        let path = entry?.path().join("cmdline");
        // Most of /proc are no processes, and some end while one looks.
        let command = std::fs::read(path).unwrap_or_default();
        let command = String::from_utf8_lossy(&command).replace('\0', " ");
        if command.contains(dir) {
            found.insert(command);
        }
    }
    Ok(found)
}

#[test]
fn the_demonstration_ends_by_itself_and_well() -> Result<()> {
    let home = tempfile::tempdir()?;
    let output = Command::new(program("reeve")?)
        .args(["demo", "--patients", "50", "--clinic"])
        .arg(program("examples/clinic")?)
        .env("TMPDIR", reachable(&home)?)
        .stdin(Stdio::null())
        .output()?;
    let told = String::from_utf8_lossy(&output.stdout);
    ensure!(
        output.status.success(),
        "{told}\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
    ensure!(told.trim_end().ends_with("demo: ok"), "{told}");
    ensure!(told.contains("visits through the web service"), "{told}");
    let mut shown = output.stdout.iter().chain(&output.stderr);
    ensure!(
        !shown.any(|byte| b"\x1b\r".contains(byte)),
        "a spinner or a colour off a terminal: {told:?}"
    );
    let left = running_in(&home.path().display().to_string())?;
    ensure!(left.is_empty(), "still running: {left:?}");

    let output = Command::new(program("reeve")?)
        .args(["demo", "--examples", "/nowhere"])
        .output()?;
    let told = String::from_utf8_lossy(&output.stderr);
    ensure!(
        !output.status.success() && told.contains("/nowhere"),
        "no clear reason: {told}"
    );
    Ok(())
}

#[test]
fn a_development_fleet_is_gone_after_an_interrupt() -> Result<()> {
    let home = tempfile::tempdir()?;
    let context = home.path().join("config.toml");
    let mut dev = Command::new(program("reeve")?)
        .args(["dev", "--nodes", "1", "--regions", "vn", "--tenants", "1"])
        .env("TMPDIR", reachable(&home)?)
        .env("REEVE_CONFIG", &context)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines = BufReader::new(dev.stdout.take().context("no output")?).lines();
    let mut told = String::new();
    while !told.contains("Ctrl-C ends it") {
        told.push_str(&lines.next().context("it ended early")??);
        told.push('\n');
    }
    ensure!(told.contains("WARNING"), "{told}");
    ensure!(
        !running_in(&home.path().display().to_string())?.is_empty(),
        "nothing runs"
    );
    let listed = Command::new(program("reeve")?)
        .args(["tenant", "ls"])
        .env("REEVE_CONFIG", &context)
        .output()?;
    let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
    ensure!(listed.contains("cho-ray"), "the context leads nowhere: {listed}");

    let pid = dev.id().to_string();
    ensure!(
        Command::new("kill").args(["-INT", &pid]).status()?.success(),
        "no interrupt"
    );
    let rest: Vec<String> = lines.collect::<Result<_, _>>()?;
    ensure!(dev.wait()?.success(), "{rest:?}");
    let left = running_in(&home.path().display().to_string())?;
    ensure!(left.is_empty(), "still running: {left:?}");
    Ok(())
}

/// The fleet's folder inside must be open to PostgreSQL's own user.
fn reachable(home: &tempfile::TempDir) -> Result<&std::path::Path> {
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(home.path(), std::fs::Permissions::from_mode(0o755))?;
    Ok(home.path())
}
