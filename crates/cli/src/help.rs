//! The top-level help pages. The first shows the commands of daily work, and `reeve help --all` shows every command.

use std::ffi::OsString;
use std::fmt::Write;

use clap::builder::StyledStr;
use clap::{Arg, Command};

/// The first page: the commands that a small team uses, by task. It must fit on a screen of 24 lines and 80 columns.
const DAILY: &[(&str, &[&str])] = &[
    ("Set up a fleet", &["dev", "setup", "host", "recover"]),
    ("Manage tenants and their data", &["tenant", "op", "schema", "rollout", "backup", "restore"]),
    ("Connect to databases", &["psql", "url", "query", "pool"]),
    ("Find and fix problems", &["status", "console", "alert", "top", "explain", "doctor"]),
];

const MORE: &str = "`reeve help COMMAND` explains a command, with examples.
`reeve help --all` lists all commands, the global options and the exit codes.";

/// The width of a command's summary. A line has two commands.
const SUMMARY_WIDTH: usize = 31;
/// The width of a command's name, on the first page and on the full page.
const DAILY_NAME_WIDTH: usize = 9;
const NAME_WIDTH: usize = 18;

/// Each task with its commands. Each command has a summary here that is short enough for the column. The full
/// description is in the command's own help.
const TASKS: &[(&str, &[(&str, &str)])] = &[
    (
        "Find and fix problems",
        &[
            ("status", "Show what needs attention"),
            ("console", "Open the web console"),
            ("alert", "List alerts, add receivers"),
            ("top", "List the busiest tenants"),
            ("op", "Follow and retry operations"),
            ("maintain", "Vacuum, analyze and reindex"),
            ("integrity", "Check databases for damage"),
            ("explain", "Explain an error or an alert"),
            ("doctor", "Check this machine's setup"),
            ("debug", "Collect diagnostics"),
        ],
    ),
    (
        "Manage tenants and their data",
        &[
            ("tenant", "Create, change, move, delete"),
            ("schema", "Push migrations"),
            ("rollout", "Migrate tenants in waves"),
            ("backup", "Back up tenants"),
            ("restore", "Restore a tenant"),
            ("repair", "Put deleted rows back"),
            ("mask", "Write rules for masked copies"),
            ("cdc", "Stream row changes"),
            ("webhook", "Send lifecycle events"),
        ],
    ),
    (
        "Connect to databases",
        &[
            ("psql", "Open psql for a tenant"),
            ("url", "Print a connection URL"),
            ("query", "Read from many tenants"),
            ("resolve", "Find a request's database"),
            ("pool", "Run PgBouncer for any driver"),
            ("db-login", "List and revoke SQL logins"),
            ("service-file", "Write a libpq service file"),
            ("pgbouncer-ini", "Write PgBouncer's entries"),
        ],
    ),
    (
        "Run the servers",
        &[
            ("setup", "Set up a new cluster here"),
            ("apply", "Make the fleet match a file"),
            ("export", "Print the fleet as a file"),
            ("cluster", "Run the registry cluster"),
            ("host", "Add nodes and database hosts"),
            ("group", "Manage primaries and standbys"),
            ("region", "List and create regions"),
            ("recover", "Recover after a total loss"),
            ("rebalance", "Even out disk use and load"),
            ("bench", "Run benchmarks"),
        ],
    ),
    (
        "Control access",
        &[
            ("login", "Sign in"),
            ("logout", "Sign out"),
            ("whoami", "Show your identity and role"),
            ("session", "List and end sign-in sessions"),
            ("principal", "List and revoke identities"),
            ("policy", "Restrict what roles allow"),
            ("token", "Manage API tokens"),
            ("enrollment-token", "Manage replicas' join tokens"),
            ("approval", "Approve or reject requests"),
            ("allowed-host", "Limit where data is sent"),
        ],
    ),
    (
        "Protect and audit",
        &[
            ("audit", "Read and verify the audit log"),
            ("compliance", "Gather evidence for auditors"),
            ("isolation", "Check isolation of tenants"),
            ("encryption", "Require encryption at rest"),
            ("secret", "Rotate database passwords"),
            ("key", "Rotate encryption keys"),
            ("ca", "Renew or replace the CA"),
        ],
    ),
    (
        "Work on this machine",
        &[
            ("dev", "Run a local fleet"),
            ("demo", "Run a demo with failures"),
            ("context", "Choose a cluster and identity"),
            ("completion", "Print shell completion"),
            ("man", "Write man pages"),
            ("version", "Print the version"),
        ],
    ),
];

/// Replaces the help page of `root` with the first page. Man pages, shell completion and the command reference are
/// not affected, because they are generated from the commands and options of `root`.
pub fn with_first_page(root: Command) -> Command {
    let mut page = head(&root);
    for (task, names) in DAILY {
        let all = || TASKS.iter().flat_map(|(_, commands)| commands.iter().copied());
        let commands: Vec<_> =
            names.iter().filter_map(|name| all().find(|(known, _)| known == name)).collect();
        page += &section(&root, task, &commands, DAILY_NAME_WIDTH);
    }
    root.override_help(format!("{page}\n{MORE}\n"))
}

/// If `words` ask for the full page, returns a command and words with which clap prints that page. Otherwise returns
/// both unchanged. clap's own `help` command cannot take a flag.
pub fn expand_all(root: Command, mut words: Vec<OsString>) -> (Command, Vec<OsString>) {
    let is_any = |word: &OsString, known: &[&str]| known.iter().any(|known| word == *known);
    match &words[..] {
        [_, help, all] if is_any(help, &["help", "--help", "-h"]) && is_any(all, &["--all", "-a"]) => {
            words.truncate(2);
            let page = full_page(&root);
            (root.override_help(page), words)
        }
        _ => (root, words),
    }
}

fn full_page(root: &Command) -> StyledStr {
    let heading = root.get_styles().get_header();
    let mut page = head(root);
    for (task, commands) in TASKS {
        page += &section(root, task, commands, NAME_WIDTH);
    }
    let options: Vec<&str> = root.get_arguments().filter_map(Arg::get_long).collect();
    let _ = writeln!(
        page,
        "\n{heading}Options{heading:#} (`reeve help COMMAND` explains a command and these options):"
    );
    for some in options.chunks(7) {
        let _ = writeln!(page, "  --{}", some.join("  --"));
    }
    let _ = writeln!(page, "\n{}", root.get_after_help().cloned().unwrap_or_default());
    page.into()
}

fn head(root: &Command) -> String {
    let (heading, about) = (root.get_styles().get_header(), root.get_about().cloned().unwrap_or_default());
    format!("{about}\n\n{heading}Usage:{heading:#} reeve [OPTIONS] <COMMAND>\n")
}

fn section(root: &Command, task: &str, commands: &[(&str, &str)], name_width: usize) -> String {
    let styles = root.get_styles();
    let (heading, literal) = (styles.get_header(), styles.get_literal());
    let mut text = format!("\n{heading}{task}:{heading:#}\n");
    // Writing to a String cannot fail.
    for pair in commands.chunks(2) {
        let mut line = String::from("  ");
        for (name, summary) in pair {
            let _ = write!(line, "{literal}{name:name_width$}{literal:#}{summary:SUMMARY_WIDTH$}");
        }
        let _ = writeln!(text, "{}", line.trim_end());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::command;

    /// What clap prints instead of running these words.
    fn shown(words: &str) -> String {
        let (root, words) = expand_all(command(), words.split(' ').map(OsString::from).collect());
        root.try_get_matches_from(words).unwrap_err().to_string()
    }

    fn assert_fits(page: &str, lines: usize, columns: usize) {
        assert!(page.lines().count() <= lines, "{} lines", page.lines().count());
        assert!(page.lines().all(|line| line.len() <= columns), "{page}");
    }

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let mut grouped: Vec<&str> =
            TASKS.iter().flat_map(|(_, all)| all.iter().map(|(name, _)| *name)).collect();
        let root = command();
        let mut commands: Vec<&str> = root.get_subcommands().map(Command::get_name).collect();
        grouped.sort_unstable();
        commands.sort_unstable();
        assert_eq!(grouped, commands, "add each command to TASKS");
    }

    #[test]
    fn the_first_page_fits_one_screen_and_leads_to_the_rest() {
        for words in ["reeve --help", "reeve -h", "reeve help", "reeve"] {
            let page = shown(words);
            assert_fits(&page, 24, 80);
            for name in DAILY.iter().flat_map(|(_, names)| names.iter()) {
                assert!(page.contains(&format!("  {name}  ")), "{words} lacks {name}: {page}");
            }
            assert!(page.contains("`reeve help --all`") && !page.contains("rebalance"), "{words}: {page}");
        }
    }

    #[test]
    fn the_full_page_has_every_command_and_the_options_and_exit_codes() {
        for words in ["reeve help --all", "reeve help -a", "reeve --help --all"] {
            let page = shown(words);
            assert_fits(&page, 62, 100);
            for noun in command().get_subcommands() {
                assert!(page.contains(&format!(" {}  ", noun.get_name())), "{}: {page}", noun.get_name());
            }
            for text in [
                "--context",
                "--nodes",
                "0 ok",
                "7 waiting timed out",
                "8 operation failed",
                "9 operation is stuck",
                "10 a check failed",
                "130 interrupted",
            ] {
                assert!(page.contains(text), "{text}: {page}");
            }
        }
        for (name, summary) in TASKS.iter().flat_map(|(_, all)| all.iter()) {
            assert!(name.len() < NAME_WIDTH && summary.len() < SUMMARY_WIDTH, "{name}");
        }
    }

    #[test]
    fn a_command_outside_the_first_page_has_its_own_help_and_is_suggested() {
        for words in ["reeve help rebalance", "reeve rebalance --help"] {
            assert!(shown(words).contains("Usage: reeve rebalance"), "{words}");
        }
        assert!(shown("reeve rebalanse").contains("'rebalance'"));
        assert!(command().get_subcommands().all(|noun| !noun.is_hide_set()));
    }
}
