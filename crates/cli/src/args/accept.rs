//! The flags that accept consequences. `verbs::VERBS` lists the kinds that each command can have.

use clap::{Arg, ArgAction, ArgMatches, Command};
use reeve_proto::review::{Accepted, Kind};

use crate::verbs;

/// Adds the flag of each kind to the commands below `command`, whose full name is `path`. A command may define the flag
/// itself, for example to set a field of its request.
pub fn add(command: Command, path: &str) -> Command {
    let mut command = command.mut_subcommands(|verb| {
        let path = format!("{path} {}", verb.get_name());
        add(verb, path.trim_start())
    });
    for kind in kinds(path) {
        if command.get_arguments().all(|known| known.get_long() != Some(kind.flag())) {
            let flag = Arg::new(kind.flag()).long(kind.flag()).action(ArgAction::SetTrue);
            command = command.arg(flag.help(format!("Accept this: {}", kind.meaning())).help_heading(None));
        }
    }
    command
}

/// The kinds whose flags the user has passed.
pub fn given(verb: &str, matches: &ArgMatches) -> Accepted {
    let levels = std::iter::successors(Some(matches), |level| Some(level.subcommand()?.1));
    let last = levels.last().unwrap_or(matches);
    let is_set = |id: String| matches!(last.try_get_one::<bool>(&id), Ok(Some(true)));
    kinds(verb).iter().copied().filter(|kind| ids(*kind).into_iter().any(is_set)).collect()
}

/// The id of a flag that [`add`] has added, and the id of one that a command's own field defines.
fn ids(kind: Kind) -> [String; 2] {
    [kind.flag().to_owned(), kind.flag().replace('-', "_")]
}

fn kinds(path: &str) -> &'static [Kind] {
    verbs::find(path).map_or(&[], |verb| verb.consequences)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::{command, walk};

    #[test]
    fn every_kind_has_a_command_whose_flag_can_be_read() {
        let mut unused = Kind::ALL.to_vec();
        walk(&command(), "", &mut |path, verb| {
            for kind in kinds(path.trim_start()) {
                let flag = verb.get_arguments().find(|known| known.get_long() == Some(kind.flag())).unwrap();
                assert!(ids(*kind).contains(&flag.get_id().to_string()), "{path}: {}", flag.get_id());
                unused.retain(|other| other != kind);
            }
        });
        assert_eq!(unused, []);
    }
}
