//! `--reason` for the commands that destroy or read data, and whose requests have no field for one.

use clap::{Arg, ArgMatches, Command};

const ID: &str = "reason";
const VERBS: &[&str] = &[
    "backup policy",
    "backup rm",
    "backup store add",
    "backup store rm",
    "cdc create",
    "cdc resnapshot",
    "cdc rm",
    "cdc set",
    "cluster remove-node",
    "cluster snapshot save",
    "group drain",
    "group recover",
    "group upgrade",
    "maintain reindex",
    "maintain vacuum",
    "mask check",
    "mask init",
    "principal edit",
    "rebalance",
    "restore",
    "restore discard",
    "restore undo",
    "rollout exec",
    "rollout resume",
    "rollout rollback",
    "rollout start",
    "schema delete",
    "schema push",
    "tenant apply",
    "tenant delete",
    "tenant erase",
    "tenant expire",
    "tenant export",
    "tenant go-live",
    "tenant migrate",
    "tenant move",
    "tenant move-back",
    "tenant set",
    "tenant set-channel",
    "tenant switch",
    "tenant undelete",
];

/// Adds the flag to those commands. `path` is the words that lead to `command`.
pub fn add(command: Command, path: &str) -> Command {
    let command = command.mut_subcommands(|verb| {
        let path = format!("{path} {}", verb.get_name());
        add(verb, path.trim_start())
    });
    if !VERBS.contains(&path) {
        return command;
    }
    let help = "The reason, in one line, for the audit log and for approvers";
    command.arg(Arg::new(ID).long(ID).value_name("TEXT").help(help).help_heading(None))
}

/// The reason that one of those commands was given.
pub fn given(verb: &str, matches: &ArgMatches) -> Option<String> {
    let levels = std::iter::successors(Some(matches), |level| Some(level.subcommand()?.1));
    let last = levels.last().filter(|_| VERBS.contains(&verb))?;
    last.get_one(ID).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::{command, walk};

    #[test]
    fn every_command_that_asks_for_confirmation_takes_a_reason() {
        let (mut listed, mut lacking) = (0, Vec::new());
        walk(&command(), "", &mut |path, verb| {
            let has = |flag| verb.get_arguments().any(|arg| arg.get_long() == Some(flag));
            listed += usize::from(VERBS.contains(&path.trim_start()));
            lacking.extend((has("confirm") && !has(ID)).then(|| path.to_owned()));
        });
        assert_eq!(listed, VERBS.len());
        // It runs without a registry.
        assert_eq!(lacking, [" cluster recover"]);
    }
}
