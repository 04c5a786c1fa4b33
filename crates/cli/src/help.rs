//! The top-level help page, which lists all commands grouped by task.

use std::fmt::Write;

use clap::builder::StyledStr;
use clap::{Arg, Command};

/// A command's name and its summary share a column of this width. A line has two columns.
const COLUMN_WIDTH: usize = 49;
const NAME_WIDTH: usize = 18;

/// Each task with its commands. Each command has a summary here that is short enough for the column. The full
/// description is in the command's own help.
const TASKS: &[(&str, &[(&str, &str)])] = &[
    (
        "Find and fix problems",
        &[
            ("status", "Show what needs attention"),
            ("console", "Open the web console"),
            ("alert", "List and acknowledge alerts"),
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

/// Replaces the help page of `root` with the grouped page. Man pages, shell completion and the command reference are
/// not affected, because they are generated from the commands and options of `root`.
pub fn grouped(root: Command) -> Command {
    let page = page(&root);
    root.override_help(page)
}

fn page(root: &Command) -> StyledStr {
    let styles = root.get_styles();
    let (heading, literal) = (styles.get_header(), styles.get_literal());
    let about = root.get_about().cloned().unwrap_or_default();
    let mut page = format!("{about}\n\n{heading}Usage:{heading:#} reeve [OPTIONS] <COMMAND>\n");
    // Writing to a String cannot fail.
    for (task, commands) in TASKS {
        let _ = writeln!(page, "\n{heading}{task}:{heading:#}");
        for pair in commands.chunks(2) {
            let mut line = String::from("  ");
            for (name, summary) in pair {
                let width = COLUMN_WIDTH - NAME_WIDTH;
                let _ = write!(line, "{literal}{name:NAME_WIDTH$}{literal:#}{summary:width$}");
            }
            let _ = writeln!(page, "{}", line.trim_end());
        }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::command;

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
    fn the_page_fits_62_lines_of_100_columns() {
        for words in ["reeve --help", "reeve -h", "reeve help", "reeve"] {
            let page = command().try_get_matches_from(words.split(' ')).unwrap_err().to_string();
            assert!(page.contains("Find and fix problems:\n  status "), "{words}: {page}");
            assert!(page.contains("--context") && page.contains("--nodes"), "{page}");
            assert!(page.lines().count() <= 62, "{} lines", page.lines().count());
            assert!(page.lines().all(|line| line.len() <= 100), "{page}");
        }
        for (name, summary) in TASKS.iter().flat_map(|(_, all)| all.iter()) {
            assert!(name.len() < NAME_WIDTH && summary.len() < COLUMN_WIDTH - NAME_WIDTH, "{name}");
        }
    }
}
