//! Runs a script from tests/browser. The script drives Chromium, and sends requests to the Rust test when it needs an
//! action on the fleet.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

/// Runs `script`. Each line that the script prints is a request, which is passed to the closure `answer`. The string
/// that `answer` returns is written to the script's stdin as one line.
pub async fn run(script: &str, mut answer: impl AsyncFnMut(&str) -> Result<String>) -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let installed = Command::new(root.join("scripts/tools/browser.sh")).output().await?;
    ensure!(installed.status.success(), "{}", String::from_utf8_lossy(&installed.stderr));
    let libraries = String::from_utf8(installed.stdout)?;

    // Node.js looks for `node_modules` only in a script's folder and its parents.
    // So copy the scripts into a folder that has a link to the installed packages.
    let folder = tempfile::tempdir()?;
    for file in [script, "harness.js", "package.json"] {
        fs::copy(root.join("tests/browser").join(file), folder.path().join(file))?;
    }
    std::os::unix::fs::symlink(
        Path::new(libraries.trim()).join("node_modules"),
        folder.path().join("node_modules"),
    )?;
    let mut node = Command::new("node")
        .arg(folder.path().join(script))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut answers = node.stdin.take().context("no standard input")?;
    let mut requests = BufReader::new(node.stdout.take().context("no standard output")?).lines();
    while let Some(request) = requests.next_line().await? {
        let answer = answer(&request).await.with_context(|| format!("{script} asked: {request}"))?;
        answers.write_all(format!("{answer}\n").as_bytes()).await?;
    }
    drop(answers);
    ensure!(node.wait().await?.success(), "{script} failed");
    Ok(())
}
