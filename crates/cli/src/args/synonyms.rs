//! Lets each verb that lists, removes or shows be spelled in any of the usual ways, and names a noun's verbs
//! after one that it lacks.

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

const SHOW: &[&str] = &["show", "get"];
const SYNONYMS: [&[&str]; 3] = [&["ls", "list"], &["rm", "delete", "remove"], SHOW];

/// Adds the aliases below `noun`, at every depth. A noun that has two verbs of one kind gets no alias for that kind,
/// because the two mean different things.
pub fn add(mut noun: Command) -> Command {
    for words in SYNONYMS {
        let is_of_kind = |verb: &Command| words.contains(&verb.get_name());
        if noun.get_subcommands().filter(|verb| is_of_kind(verb)).count() != 1 {
            continue;
        }
        let unused = words.iter().copied().filter(|word| noun.find_subcommand(word).is_none());
        let unused: Vec<&'static str> = unused.collect();
        noun = noun.mut_subcommands(|verb| match is_of_kind(&verb) {
            true => verb.visible_aliases(unused.clone()),
            false => verb,
        });
    }
    noun.mut_subcommands(|below| show_status(add(below)))
}

/// Where a noun has nothing else that shows one thing, its `status` does.
fn show_status(noun: Command) -> Command {
    let has_show = SHOW.iter().any(|word| noun.find_subcommand(word).is_some());
    if has_show || noun.get_positionals().next().is_some() {
        return noun;
    }
    noun.mut_subcommands(|verb| match verb.get_name() {
        "status" => verb.visible_aliases(SHOW.iter().copied()),
        _ => verb,
    })
}

/// Adds a tip with the noun's verbs to the error about an unknown verb.
pub fn name_verbs(error: &mut clap::Error, root: &Command) {
    let usage = error.get(ContextKind::Usage).map(ToString::to_string);
    let Some(usage) = usage.filter(|_| error.kind() == ErrorKind::InvalidSubcommand) else {
        return;
    };
    // The usage reads "Usage: reeve group config [OPTIONS] <COMMAND>".
    let (mut noun, mut path) = (root, Vec::new());
    for word in usage.split_whitespace().skip(2) {
        let Some(below) = noun.find_subcommand(word) else {
            break;
        };
        noun = below;
        path.push(word);
    }
    if path.is_empty() {
        return;
    }
    let verbs = noun.get_subcommands().filter(|verb| !verb.is_hide_set());
    let verbs: Vec<&str> = verbs.map(Command::get_name).filter(|verb| *verb != "help").collect();
    let tip = format!("'reeve {}' has these commands: {}", path.join(" "), verbs.join(", "));
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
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
                assert_eq!(noun.get_positionals().count(), 0, "an alias could hide an argument of {path}");
                checked += 1;
            }
        });
        assert!(checked > 30, "{checked}");
    }

    #[test]
    fn show_and_get_reach_status_where_a_noun_has_no_show() {
        let root = command();
        let meaning =
            |noun: &str, word: &str| Some(root.find_subcommand(noun)?.find_subcommand(word)?.get_name());
        for word in SHOW {
            for noun in ["rollout", "cdc", "maintain"] {
                assert_eq!(meaning(noun, word), Some("status"), "{noun} {word}");
            }
            assert_eq!(meaning("tenant", word), Some("get"));
            assert!(root.find_subcommand(word).is_none());
        }
    }

    #[test]
    fn an_unknown_verb_gets_the_nouns_verbs() {
        for (words, expected) in [
            ("reeve token rm x", "'reeve token' has these commands: create, ls, revoke"),
            ("reeve policy show x", "'reeve policy' has these commands: apply, ls,"),
            ("reeve -o json group config list", "'reeve group config' has these commands: get, set, unset"),
        ] {
            let mut error = command().try_get_matches_from(words.split(' ')).unwrap_err();
            name_verbs(&mut error, &command());
            assert!(error.to_string().contains(expected), "{error}");
        }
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
