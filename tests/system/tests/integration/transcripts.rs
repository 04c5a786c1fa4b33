//! Runs commands against a real fleet, and compares their exact output with recorded transcripts.
//!
//! Each file in `transcripts/` is one shell session, and the files run in name order. A line's first character gives
//! its kind: `$` for a command, `|` for standard output, `!` for standard error, and `=` for the exit code. In a
//! command, `{op}` expands to the last operation's id, and `{dir}` expands to a temporary folder. Values that differ
//! between runs are replaced by placeholders such as `<time>`.
//!
//! `UPDATE=1` rewrites the files. Review the diff before you commit it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_local::{Fleet, examples_dir, tenants, until};
use regex::Regex;

use crate::fixtures::reeve_program;

const TIMEOUT: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn output_matches_the_transcripts() -> Result<()> {
    let fleet = Fleet::builder()
        .cluster("hospital")
        .regions(["vn"])
        .schema("ehr", examples_dir()?.join("ehr"))
        .direct()
        .start()
        .await?;
    let order = tenants::order("cho-ray", "cho-ray.example", "vn", "ehr");
    let operation = tenants::create(fleet.api(), order).await?;
    tenants::ended(fleet.api(), &operation.id, TIMEOUT).await?;
    let mut shell = Shell::of(&fleet)?;
    until("an isolation check", TIMEOUT, async || {
        let (_, _, code) = shell.ran("reeve isolation report")?;
        Ok((code == 0).then_some(()))
    })
    .await?;
    until("a health check", TIMEOUT, async || {
        let (status, _, _) = shell.ran("reeve tenant status cho-ray -o json")?;
        Ok(status.contains("xid_age").then_some(()))
    })
    .await?;

    until("a report of the disks", TIMEOUT, async || {
        let (group, _, _) = shell.ran("reeve group get vn-1 -o json")?;
        Ok(group.contains("\"wal\"").then_some(()))
    })
    .await?;

    let mut odd = Vec::new();
    for file in transcripts()? {
        let before = fs::read_to_string(&file)?;
        let now = shell.sitting(&before)?;
        if now == before {
            continue;
        }
        match std::env::var_os("UPDATE") {
            Some(_) => fs::write(&file, &now)?,
            None => odd.push(format!("{}:\n{}", file.display(), difference(&before, &now))),
        }
    }
    ensure!(odd.is_empty(), "the output differs; UPDATE=1 rewrites the transcripts\n{}", odd.join("\n"));
    Ok(())
}

fn transcripts() -> Result<Vec<PathBuf>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/transcripts");
    let files = fs::read_dir(folder)?.map(|file| Ok(file?.path()));
    let mut files = files.collect::<Result<Vec<PathBuf>>>()?;
    files.sort();
    Ok(files)
}

/// A shell in an empty folder. It has `reeve` on its `PATH`, and a CLI context for the fleet.
struct Shell {
    dir: tempfile::TempDir,
    home: PathBuf,
    /// The id of the last operation that appeared in any output.
    operation: String,
    ids: Regex,
    masks: Vec<(Regex, &'static str)>,
}

impl Shell {
    fn of(fleet: &Fleet) -> Result<Shell> {
        let dir = tempfile::tempdir()?;
        let home = dir.path().join("home");
        fs::create_dir_all(&home)?;
        let files = fleet.admin_files();
        let config = format!(
            "current = \"hospital\"\n[contexts.hospital]\nnodes = {:?}\nca = {:?}\ncert = {:?}\nkey = {:?}\n",
            fleet.addresses(),
            files.ca,
            files.cert,
            files.key
        );
        let path = home.join("config.toml");
        fs::write(&path, config)?;
        fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
        let mut masks = vec![(literal(fleet.dir())?, "<fleet>"), (literal(dir.path())?, "<dir>")];
        for (pattern, name) in [
            (r#"((?i:etag)"?[:= ]\s*"?)[\w.]+"#, "${1}<etag>"),
            (r#"((?i:commit)"?[:= ] ?"?)([0-9a-f]{12}|unknown)\b"#, "${1}<commit>"),
            (r"\b15\.\d+\b", "<postgres>"),
            (r"\bt_[0-9a-f]{12}", "<tenant>"),
            (r"\bop_[0-9a-f]{16}", "<operation>"),
            (r"\ba_[0-9a-f]{16}", "<alert>"),
            (r"\bb_[0-9a-f]{16}", "<backup>"),
            (r"\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b", "<uuid>"),
            (r"\b[0-9a-f]{64}\b", "<sum>"),
            (r"\d{4}-\d\d-\d\dT[0-9:.]+Z", "<time>"),
            (r"127\.0\.0\.1:\d{4,5}\b", "<node>"),
            (r#"("?(?i:port)"?[:=] ?)\d{4,5}\b"#, "${1}<port>"),
            (r"\b\d+(\.\d+)? (ms|s|min|h|d|days)\b", "<length>"),
            (r"\b\d+(\.\d+)? ([KMGT]i)?B\b", "<size>"),
            (
                r#"("?(?i:revision|mod_revision|staleness_ms|age_s|node_id|last_seen_ms|applied_index|matched_index|matched_ms|last_heard_ms|lag_entries|lag_bytes)"?[:=] ?)(\d+|null)"#,
                "${1}<n>",
            ),
            // Other processes use the same disk, so an estimate of when it will be full may or may not appear.
            (r"(?m)(ok +<size> +<size>) +<length>$", "$1  -"),
            (r#"("(?:size_bytes|free_bytes|full_in_s)": )\w+"#, "${1}<n>"),
            (r"(revision|changed at|index|term|xid age)(\s+)\d+", "$1$2<n>"),
        ] {
            masks.push((Regex::new(pattern)?, name));
        }
        Ok(Shell { dir, home, operation: String::new(), ids: Regex::new(r"\bop_[0-9a-f]{16}")?, masks })
    }

    /// Runs a transcript's commands, and returns the transcript with their current output.
    fn sitting(&mut self, text: &str) -> Result<String> {
        let mut now = String::new();
        for line in text.lines() {
            let Some(command) = line.strip_prefix("$ ") else {
                if line.is_empty() || line.starts_with('#') {
                    now.push_str(&format!("{line}\n"));
                }
                continue;
            };
            let (out, err, code) = self.ran(command)?;
            now.push_str(&format!("{line}\n"));
            for (mark, text) in [('|', out), ('!', err)] {
                for line in text.lines() {
                    now.push_str(format!("{mark} {}", self.masked(line)).trim_end());
                    now.push('\n');
                }
            }
            now.push_str(&format!("= {code}\n"));
        }
        Ok(now)
    }

    fn ran(&mut self, command: &str) -> Result<(String, String, i32)> {
        let program = reeve_program();
        let beside = program.parent().context("the program has no parent folder")?;
        let dir = self.dir.path().display().to_string();
        let command = command.replace("{op}", &self.operation).replace("{dir}", &dir);
        let ran = Command::new("/bin/sh")
            .args(["-c", &command])
            .current_dir(self.dir.path())
            .env_clear()
            // Without this variable, a coverage build would write its counters to the temporary folder, which is
            // deleted.
            .envs(std::env::vars_os().filter(|(name, _)| name == "LLVM_PROFILE_FILE"))
            .env("PATH", format!("{}:/usr/bin:/bin", beside.display()))
            .env("HOME", &self.home)
            .env("REEVE_CONFIG", self.home.join("config.toml"))
            .stdin(Stdio::null())
            .output()?;
        let (out, err) = (String::from_utf8(ran.stdout)?, String::from_utf8(ran.stderr)?);
        if let Some(last) = self.ids.find_iter(&format!("{out}\n{err}")).last() {
            self.operation = last.as_str().to_owned();
        }
        let code = ran.status.code().with_context(|| format!("{command} was killed"))?;
        Ok((out, err, code))
    }

    /// Replaces the values that differ between runs with placeholders, and puts two spaces between columns.
    fn masked(&self, line: &str) -> String {
        let mut line = line.to_owned();
        for (pattern, name) in &self.masks {
            line = pattern.replace_all(&line, *name).into_owned();
        }
        let text = line.trim_start();
        let (indent, words) = (line.len() - text.len(), text.split("  "));
        let words: Vec<&str> = words.map(str::trim).filter(|word| !word.is_empty()).collect();
        format!("{}{}", " ".repeat(indent), words.join("  "))
    }
}

fn literal(path: &Path) -> Result<Regex> {
    Ok(Regex::new(&regex::escape(&path.display().to_string()))?)
}

/// Shows up to 12 lines of each text, from the first line that differs.
fn difference(before: &str, now: &str) -> String {
    let lines = |text: &str| -> Vec<String> { text.lines().map(str::to_owned).collect() };
    let (before, now) = (lines(before), lines(now));
    let same = before.iter().zip(&now).take_while(|(one, other)| one == other).count();
    let shown = |mark: char, lines: &[String]| -> String {
        let part = lines.iter().skip(same).take(12);
        part.map(|line| format!("{mark}{line}\n")).collect()
    };
    format!("line {}\n{}{}", same + 1, shown('-', &before), shown('+', &now))
}

#[test]
fn the_transcripts_cover_all_commands_and_formats_and_include_errors() -> Result<()> {
    let mut all = String::new();
    for file in transcripts()? {
        let text = fs::read_to_string(&file)?;
        ensure!(text.contains("\n= 0\n"), "{} has no happy path", file.display());
        let failed = text.lines().any(|line| line.starts_with("= ") && line != "= 0");
        ensure!(failed, "{} has no error", file.display());
        all.push_str(&text);
    }
    let help = Command::new(reeve_program()).args(["help", "--all"]).output()?;
    let help = String::from_utf8(help.stdout)?;
    let (tasks, _) = help.split_once("\nOptions").context("no options")?;
    let columns = Regex::new(r"  ([a-z-]+)  +[A-Z]")?;
    let nouns: Vec<&str> = (columns.captures_iter(tasks)).map(|found| found.extract::<1>().1[0]).collect();
    ensure!(nouns.contains(&"tenant") && nouns.contains(&"version"), "{help}");
    for noun in nouns {
        // These commands start entire fleets, and have their own tests.
        if !["dev", "demo"].contains(&noun) {
            ensure!(all.contains(&format!("$ reeve {noun}")), "{noun} is in no transcript");
        }
    }
    for form in ["wide", "json", "jsonl", "yaml", "name", "env"] {
        ensure!(all.contains(&format!("-o {form}")), "-o {form} is in no transcript");
    }
    Ok(())
}
