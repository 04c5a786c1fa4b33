//! Lets each verb that lists, removes or shows be spelled in any of the usual ways.

use clap::Command;

const SYNONYMS: [&[&str]; 3] = [&["ls", "list"], &["rm", "delete", "remove"], &["show", "get"]];

/// Adds the aliases below `noun`, at every depth. A noun that has two verbs of one kind gets no alias for that kind,
/// because the two mean different things.
pub fn add(mut noun: Command) -> Command {
    for words in SYNONYMS {
        let is_of_kind = |verb: &Command| words.contains(&verb.get_name());
        if noun.get_subcommands().filter(|verb| is_of_kind(verb)).count() != 1 {
            continue;
        }
        let unused = words
            .iter()
            .copied()
            .filter(|word| noun.find_subcommand(word).is_none());
        let unused: Vec<&'static str> = unused.collect();
        noun = noun.mut_subcommands(|verb| match is_of_kind(&verb) {
            true => verb.visible_aliases(unused.clone()),
            false => verb,
        });
    }
    noun.mut_subcommands(add)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::{command, walk};

    #[test]
    fn every_spelling_leads_to_the_same_verb_under_every_noun() {
        let mut checked = 0;
        walk(&command(), "reeve", &mut |path, noun| {
            for verb in noun.get_subcommands().map(Command::get_name) {
                let Some(words) = SYNONYMS.iter().find(|words| words.contains(&verb)) else {
                    continue;
                };
                for word in *words {
                    let found = noun.find_subcommand(word).map(Command::get_name);
                    assert_eq!(found, Some(verb), "{path} {word}");
                }
                assert_eq!(
                    noun.get_positionals().count(),
                    0,
                    "an alias could hide an argument of {path}"
                );
                checked += 1;
            }
        });
        assert!(checked > 30, "{checked}");
    }

    #[test]
    fn two_verbs_of_one_kind_get_no_alias() {
        let noun = add(Command::new("noun").subcommands(["rm", "delete", "ls"].map(Command::new)));
        let meaning = |word: &str| noun.find_subcommand(word).map(Command::get_name);
        assert_eq!(
            ["rm", "delete", "remove", "list"].map(meaning),
            [Some("rm"), Some("delete"), None, Some("ls")]
        );
    }
}
