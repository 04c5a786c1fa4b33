//! Checks the shell completions and manual pages of every command, using the real shells and `man`.
//!
//! `scripts/setup.sh test` installs the shells.

use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, ensure};

use crate::fixtures::pty::Terminal;
use crate::fixtures::reeve_program;

fn reeve(words: &[&str]) -> Result<Output> {
    let ran = Command::new(reeve_program()).args(words).stdin(Stdio::null()).output()?;
    ensure!(ran.status.success(), "{words:?}: {}", String::from_utf8_lossy(&ran.stderr));
    Ok(ran)
}

/// Returns bash's completions for the last of these words.
fn completed(script: &Path, words: &[&str]) -> Result<Vec<String>> {
    let line = words.join(" ");
    let listed: Vec<String> = words.iter().map(|word| format!("'{word}'")).collect();
    let shell_code = format!(
        "source '{}'; COMP_WORDS=({}); COMP_CWORD={}; COMP_LINE='{line}'; COMP_POINT=${{#COMP_LINE}}; \
         $(complete -p reeve | sed -E 's/.*-F ([^ ]+).*/\\1/') reeve '{}' '{}'; printf '%s\\n' \"${{COMPREPLY[@]}}\"",
        script.display(),
        listed.join(" "),
        words.len() - 1,
        words[words.len() - 1],
        words[words.len() - 2],
    );
    let ran = Command::new("bash").args(["--norc", "-c", &shell_code]).output()?;
    ensure!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
    Ok(String::from_utf8(ran.stdout)?.lines().map(str::to_owned).collect())
}

#[test]
fn bash_completes_nouns_verbs_and_options() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let script = dir.path().join("reeve");
    fs::write(&script, reeve(&["completion", "bash"])?.stdout)?;
    let read = Command::new("bash").arg("-n").arg(&script).status()?;
    ensure!(read.success(), "bash cannot parse the completion script");
    ensure!(completed(&script, &["reeve", "ten"])? == ["tenant"]);
    ensure!(completed(&script, &["reeve", "tenant", "allow"])? == ["allowlist"]);
    ensure!(completed(&script, &["reeve", "cluster", "snapshot", "ver"])? == ["verify"]);
    ensure!(completed(&script, &["reeve", "op", "ls", "--st"])? == ["--state"]);
    let forms = completed(&script, &["reeve", "tenant", "ls", "--output", "j"])?;
    ensure!(forms == ["json", "jsonl"], "{forms:?}");
    ensure!(completed(&script, &["reeve", "ps"])? == ["psql"]);
    ensure!(completed(&script, &["reeve", "url", "--format", "p"])? == ["prisma"]);
    ensure!(completed(&script, &["reeve", "dev", "--sch"])? == ["--schema"]);
    ensure!(completed(&script, &["reeve", "completion", "z"])? == ["zsh"]);
    Ok(())
}

#[test]
fn each_shell_has_a_script_with_every_noun() -> Result<()> {
    for (shell, begins) in [("bash", "_reeve() {"), ("zsh", "#compdef reeve"), ("fish", "#")] {
        let script = String::from_utf8(reeve(&["completion", shell])?.stdout)?;
        ensure!(script.starts_with(begins), "{shell}: {}", &script[..80]);
        for noun in ["tenant", "cluster", "psql", "pgbouncer-ini", "completion"] {
            ensure!(script.contains(noun), "{shell} lacks {noun}");
        }
    }
    let odd = Command::new(reeve_program()).args(["completion", "csh"]).output()?;
    ensure!(odd.status.code() == Some(2));
    Ok(())
}

#[test]
fn fish_completes_nouns_verbs_and_options() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let script = dir.path().join("reeve.fish");
    fs::write(&script, reeve(&["completion", "fish"])?.stdout)?;
    for (line, expected) in [
        ("reeve ten", "tenant"),
        ("reeve tenant allow", "allowlist"),
        ("reeve cluster snapshot ver", "verify"),
        // There is no case for a positional argument, because clap_complete's fish script does not complete them.
        ("reeve op ls --st", "--state"),
        ("reeve tenant ls --output y", "yaml"),
    ] {
        let shell_code = format!("source '{}'; complete --do-complete '{line}'", script.display());
        let ran = Command::new("fish")
            .args(["--no-config", "-c", &shell_code])
            .env("HOME", dir.path())
            .output()
            .context("running fish; scripts/setup.sh test installs it")?;
        ensure!(ran.status.success() && ran.stderr.is_empty(), "{}", String::from_utf8_lossy(&ran.stderr));
        // fish prints a description after each completion.
        let offered = String::from_utf8(ran.stdout)?;
        let offered: Vec<&str> = offered.lines().filter_map(|line| line.split('\t').next()).collect();
        ensure!(offered == [expected], "{line}: {offered:?}");
    }
    Ok(())
}

#[test]
fn zsh_completes_nouns_and_verbs() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let script = dir.path().join("_reeve");
    fs::write(&script, reeve(&["completion", "zsh"])?.stdout)?;
    // zsh completes only when it has a controlling terminal.
    let mut command = Command::new("setsid");
    command.args(["--ctty", "--wait", "zsh", "-f", "-i"]).env("HOME", dir.path()).env("TERM", "xterm");
    let mut zsh = Terminal::run(200, &mut command)?;
    zsh.types(&format!(
        "autoload -Uz compinit && compinit -D -u && source '{}'; reeve() {{ print -r -- \"it means: $*;\" }}; print ready$((1+1))",
        script.display()
    ))?;
    zsh.wait_for("ready2")?;
    for (line, completed) in [
        ("reeve ten", "tenant"),
        ("reeve tenant allow", "tenant allowlist"),
        ("reeve cluster snapshot ver", "cluster snapshot verify"),
        ("reeve completion f", "completion fish"),
    ] {
        zsh.types(&format!("{line}\t"))?;
        zsh.wait_for(&format!("it means: {completed};"))?;
    }
    zsh.types("exit")?;
    let (code, text) = zsh.ended()?;
    ensure!(code == Some(0) && !text.contains("rror"), "{code:?} {text}");
    Ok(())
}

#[test]
fn every_verb_has_a_page_that_man_can_show() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let pages = dir.path().join("man1");
    reeve(&["man", pages.to_str().context("no path")?])?;
    let verbs = verbs(&[])?;
    ensure!(verbs.len() > 60, "{verbs:?}");
    for verb in &verbs {
        let file = pages.join(format!("{}.1", [&["reeve".to_owned()], &verb[..]].concat().join("-")));
        let text = fs::read_to_string(&file).with_context(|| file.display().to_string())?;
        sane(&text).with_context(|| file.display().to_string())?;
    }
    ensure!(fs::read_dir(&pages)?.count() == verbs.len() + 1, "there are more pages than commands");
    // If `man` and groff are installed, also render one page and check that there are no warnings.
    if Command::new("man").arg("--version").output().is_ok()
        && Command::new("groff").arg("--version").output().is_ok()
    {
        let page = pages.join("reeve-tenant-create.1");
        let shown = Command::new("man")
            .arg("--warnings")
            .arg("-l")
            .arg(&page)
            .env("MANPAGER", "cat")
            .env("MANWIDTH", "100")
            .output()?;
        let text = String::from_utf8_lossy(&shown.stdout).into_owned();
        ensure!(
            shown.status.success() && shown.stderr.is_empty(),
            "{}",
            String::from_utf8_lossy(&shown.stderr)
        );
        ensure!(text.contains("EXAMPLES"), "{text}");
    } else {
        reeve_support::skip("install man-db and groff-base")?;
    }
    let odd = Command::new(reeve_program()).args(["man", "/proc/none"]).output()?;
    ensure!(odd.status.code() == Some(1) && String::from_utf8_lossy(&odd.stderr).contains("fix: "));
    Ok(())
}

/// Returns every subcommand below the command `above`, at any depth, by parsing the output of `--help`.
fn verbs(above: &[String]) -> Result<Vec<Vec<String>>> {
    let words: Vec<&str> = above.iter().map(String::as_str).chain(["--help"]).collect();
    let help = String::from_utf8(reeve(&words)?.stdout)?;
    let mut found = Vec::new();
    let listed = match help.split_once("\nCommands:\n") {
        Some((_, listed)) => listed.to_owned(),
        // The top-level help prints the commands in columns, which this function cannot parse. Get the names from
        // clap instead. A unit test checks the list in the top-level help.
        None if above.is_empty() => reeve_cli::app::command()
            .get_subcommands()
            .map(|noun| format!("  {}\n", noun.get_name()))
            .collect(),
        None => return Ok(found),
    };
    for line in listed.lines().take_while(|line| !line.is_empty()) {
        // A line with a deeper indent continues the previous line.
        let is_name = line.starts_with("  ") && !line.starts_with("   ");
        let Some(name) = line.split_whitespace().next().filter(|name| is_name && *name != "help") else {
            continue;
        };
        let verb = [above, &[name.to_owned()]].concat();
        found.extend(verbs(&verb)?);
        found.push(verb);
    }
    Ok(found)
}

/// Checks that a manual page uses only known roff directives and has the standard sections. The page of a command
/// without subcommands must also have examples, in no-fill mode (`.nf`).
fn sane(text: &str) -> Result<()> {
    let known = ["TH", "SH", "TP", "RS", "RE", "PP", "nf", "fi", "ie", "el", "br", "SS", "IP"];
    for line in text.lines().filter(|line| line.starts_with(['.', '\''])) {
        let request = line[1..].split_whitespace().next().unwrap_or_default();
        ensure!(known.contains(&request), "an unknown roff request: {line}");
    }
    for section in [".TH ", ".SH NAME", ".SH SYNOPSIS", ".SH DESCRIPTION"] {
        ensure!(text.contains(section), "{section} is missing");
    }
    if let Some((_, examples)) = text.split_once(".SH EXAMPLES\n") {
        ensure!(examples.starts_with(".nf\nreeve "), "{examples}");
    } else {
        ensure!(text.contains(".SH SUBCOMMANDS"), "a verb without examples");
    }
    Ok(())
}
