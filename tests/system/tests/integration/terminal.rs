//! Output on a pseudo-terminal of a given width, compared with output to a pipe.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};

use crate::fixtures::pty::Terminal;
use crate::fixtures::reeve_program;

const LONG: &str = "/somewhere/far/below/the/home/of/somebody/with/a/long/name/client.crt";

/// Runs a command on a terminal of this width, and returns its lines of output.
fn seen(width: u16, config: &Path, words: &[&str]) -> Result<Vec<String>> {
    let (code, text) = Terminal::run(width, &mut reeve(config, words))?.ended()?;
    ensure!(code == Some(0), "{text}");
    Ok(text.lines().map(str::to_owned).collect())
}

fn reeve(config: &Path, words: &[&str]) -> Command {
    let mut command = Command::new(reeve_program());
    command
        .args(words)
        .env("REEVE_CONFIG", config)
        .env_remove("NO_COLOR")
        .env_remove("COLUMNS")
        .stdin(Stdio::null());
    command
}

fn contexts(dir: &Path) -> Result<std::path::PathBuf> {
    let path = dir.join("config.toml");
    let one = |name: &str| {
        format!(
            "[contexts.{name}]\nnodes = [\"n1.{name}.example:7400\", \"n2.{name}.example:7400\"]\nca = \"/r\"\ncert = \"{LONG}\"\nkey = \"/k\"\n"
        )
    };
    std::fs::write(&path, format!("current = \"hospital\"\n{}{}", one("hospital"), one("clinic")))?;
    Ok(path)
}

#[test]
fn a_table_fits_the_terminal_and_is_not_truncated_in_a_pipe() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = contexts(dir.path())?;
    let narrow = seen(80, &config, &["context", "ls"])?;
    ensure!(narrow.len() == 3, "{narrow:#?}");
    for line in &narrow {
        ensure!(line.chars().count() <= 80, "{line}");
    }
    ensure!(narrow[1].contains("clinic") && narrow[1].ends_with('…'), "{narrow:#?}");
    ensure!(narrow[2].starts_with("*  hospital"), "{narrow:#?}");

    let broad = seen(200, &config, &["context", "ls"])?;
    ensure!(broad.iter().skip(1).all(|line| line.contains(LONG)), "{broad:#?}");
    let wide = seen(80, &config, &["context", "ls", "-o", "wide"])?.concat();
    ensure!(wide.contains(LONG) && wide.contains("ROOT"), "{wide}");

    let piped = reeve(&config, &["context", "ls"]).output()?;
    let piped = String::from_utf8(piped.stdout)?;
    ensure!(piped.lines().map(str::to_owned).collect::<Vec<_>>() == broad, "{piped}");
    Ok(())
}

#[test]
fn sentences_are_wrapped_inside_their_column() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = contexts(dir.path())?;
    for width in [60, 80, 200] {
        let lines = seen(width, &config, &["explain", "QUORUM_AT_RISK"])?;
        let lines: Vec<String> = lines.into_iter().take_while(|line| !line.is_empty()).collect();
        ensure!(lines.iter().all(|line| line.chars().count() <= width.into()), "{lines:#?}");
        // Wrapping must not split or drop a word.
        let text = lines.join(" ");
        ensure!(text.contains("`force` removes the node anyway"), "{text}");
    }
    Ok(())
}

#[test]
fn colour_is_used_only_on_a_terminal_and_can_be_turned_off() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = contexts(dir.path())?;
    let red = "\u{1b}[31m";
    let words = ["context", "use", "nobody"];
    let stderr_of = |command: &mut Command| -> Result<String> {
        let (code, text) = Terminal::run(80, command)?.ended()?;
        ensure!(code != Some(0), "the command did not fail");
        Ok(text)
    };
    let plain = stderr_of(&mut reeve(&config, &words))?;
    ensure!(plain.contains(red), "{plain:?}");
    ensure!(!stderr_of(reeve(&config, &words).arg("--no-color"))?.contains('\u{1b}'));
    ensure!(!stderr_of(reeve(&config, &words).env("NO_COLOR", "1"))?.contains('\u{1b}'));
    let piped = reeve(&config, &["context", "use", "nobody"]).output()?;
    ensure!(!String::from_utf8(piped.stderr)?.contains('\u{1b}'));
    Ok(())
}
