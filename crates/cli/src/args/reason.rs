//! Adds `--reason` to commands that destroy or read data. A command whose API request has its own reason field defines
//! the flag itself.

use clap::{Arg, ArgMatches, Command};

use crate::verbs;

const ID: &str = "reason";

/// Adds the flag to each subcommand that has `needs_reason` in `verbs::VERBS`. `path` is the full name of `command`,
/// such as `tenant delete`.
pub fn add(command: Command, path: &str) -> Command {
    let command = command.mut_subcommands(|verb| {
        let path = format!("{path} {}", verb.get_name());
        add(verb, path.trim_start())
    });
    if !needs_reason(path) {
        return command;
    }
    let help = "The reason, in one line, for the audit log and for approvers";
    command.arg(Arg::new(ID).long(ID).value_name("TEXT").help(help).help_heading(None))
}

/// The value of `--reason`. `None` if the user did not pass the flag, or if [`add`] did not add the flag to this
/// command.
pub fn given(verb: &str, matches: &ArgMatches) -> Option<String> {
    let levels = std::iter::successors(Some(matches), |level| Some(level.subcommand()?.1));
    let last = levels.last().filter(|_| needs_reason(verb))?;
    last.get_one(ID).cloned()
}

fn needs_reason(path: &str) -> bool {
    verbs::find(path).is_some_and(|verb| verb.needs_reason)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::{command, walk};

    #[test]
    fn every_command_that_asks_for_confirmation_takes_a_reason() {
        let mut lacking = Vec::new();
        walk(&command(), "", &mut |path, verb| {
            let has = |flag| verb.get_arguments().any(|arg| arg.get_long() == Some(flag));
            lacking.extend((has("confirm") && !has(ID)).then(|| path.to_owned()));
        });
        // `cluster recover` runs without a registry, so there is no audit log for a reason.
        assert_eq!(lacking, [" cluster recover"]);
    }
}
