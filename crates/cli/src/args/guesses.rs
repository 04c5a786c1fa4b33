//! Handles commands and flags that users know from other tools but that `reeve` does not have. The parser either
//! corrects such a word or suggests the right command in the error. A command has the form `reeve NOUN VERB`.
//!
//! The parser corrects a word only if clap has rejected it. So it never changes a flag's value or the words after `--`.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgMatches, Command};

use crate::verbs;

/// Each row lists verbs with the same meaning. An unknown verb is replaced by the first verb in its row that the noun
/// supports.
const SYNONYMS: [&[&str]; 3] = [
    &["get", "status", "describe", "info", "inspect", "view"],
    &["create", "add", "new"],
    &["set", "edit", "update"],
];

/// A wildcard in `TIPS` that matches any word except a flag.
const ANY_NAME: &str = "NAME";

const LOGS: &str = "'reeve audit tail' shows recent changes, 'reeve op get ID' shows an operation's steps, and \
                    'reeve tenant errors TENANT' shows a tenant's errors from PostgreSQL's log";
const BACK_UP: &str = "use 'reeve backup create TENANT'; 'reeve backup ls TENANT' lists the backups";
const RESTORE: &str =
    "use 'reeve restore TENANT'; 'reeve tenant undelete TENANT' brings back a deleted tenant";
const CLONE: &str = "use 'reeve restore TENANT --time latest --as NEW_TENANT', or '--backup latest' if there is no \
                     WAL archive; 'reeve tenant clone' makes a masked preview";
const CONNECT: &str = "use 'reeve psql TENANT'; 'reeve url TENANT' prints a connection URL";
const MIGRATE: &str = "use 'reeve rollout start' for many tenants, or 'reeve tenant migrate TENANT' for one";
const EXPORT: &str = "use 'reeve tenant export TENANT'";

/// Each entry has a command (empty at the top level), the unknown words that users may type after that command, and
/// the tip to show for those words.
const TIPS: &[(&str, &[&str], &str)] = &[
    ("", &["logs", "log", "events", "tail"], LOGS),
    ("", &["ls", "list", "get", "ps", "apps", "databases", "db"], "use 'reeve tenant ls'"),
    ("", &["connect", "shell", "sql", "pg", "pg:psql"], CONNECT),
    ("", &["clone", "fork", "copy"], CLONE),
    ("", &["migrate", "deploy"], MIGRATE),
    ("", &["migration", "migrations"], "use 'reeve schema ls' or 'reeve schema push'"),
    ("", &["dump"], EXPORT),
    ("", &["import"], "use 'reeve tenant import'"),
    ("", &["plan", "diff"], "use 'reeve apply FILE --dry-run'"),
    ("", &["auth", "signin"], "use 'reeve login', 'reeve logout' or 'reeve whoami'"),
    ("", &["config"], "use 'reeve context ls'; 'reeve group config get GROUP' shows PostgreSQL's settings"),
    ("", &["node", "nodes"], "use 'reeve cluster members'; 'reeve group ls' lists the database servers"),
    ("", &["operation", "operations", "jobs"], "use 'reeve op ls'"),
    ("", &["user", "users"], "use 'reeve principal ls'; 'reeve db-login ls' lists database logins"),
    ("", &["health", "info"], "use 'reeve status'"),
    ("", &["dashboard", "open", "ui"], "use 'reeve console'"),
    ("", &["init", "install"], "use 'reeve dev' for a local fleet, or 'reeve setup' for a real one"),
    ("", &["-v"], "use 'reeve version'"),
    ("status", &[ANY_NAME], "use 'reeve tenant status TENANT'; 'reeve group get GROUP' shows a group"),
    ("top", &[ANY_NAME], "use 'reeve top --history --tenant TENANT' or 'reeve tenant activity TENANT'"),
    ("tenant", &["logs", "log", "events", "history"], LOGS),
    ("tenant", &["backup", "backups", "snapshot"], BACK_UP),
    ("tenant", &["restore", "recover"], RESTORE),
    ("tenant", &["copy", "cp", "fork", "branch"], CLONE),
    ("tenant", &["connect", "psql", "shell", "url"], CONNECT),
    ("tenant", &["dump"], EXPORT),
    ("tenant", &["destroy", "drop"], "use 'reeve tenant delete TENANT'"),
    ("tenant", &["stop", "pause", "disable"], "use 'reeve tenant suspend TENANT'"),
    ("tenant", &["start", "enable", "unsuspend"], "use 'reeve tenant resume TENANT'"),
    ("tenant", &["rename"], "use 'reeve tenant set TENANT --display-name TEXT'"),
    ("tenant", &["label"], "use 'reeve tenant set TENANT --label NAME=VALUE'"),
    ("tenant", &["ps", "sessions", "top"], "use 'reeve tenant activity TENANT'"),
    (
        "tenant ls",
        &["--label", "--selector", "-l", "--filter"],
        "use 'reeve tenant ls --search NAME=VALUE', which also matches part of a label",
    ),
    ("tenant ls", &[ANY_NAME], "use 'reeve tenant get TENANT' or 'reeve tenant ls --search WORDS'"),
    ("backup", &["restore"], RESTORE),
    ("backup", &["capture", "now", "run"], BACK_UP),
    ("backup", &["download"], "use 'reeve backup extract'"),
    ("schema", &["apply", "migrate", "deploy"], MIGRATE),
    ("rollout", &["undo"], "use 'reeve rollout rollback'"),
    ("rollout", &["history"], "use 'reeve rollout ls'"),
    ("alert", &["add", "notify", "route"], "use 'reeve alert receiver add KIND'"),
    ("op", &["logs", "log", "follow"], "use 'reeve op watch ID'"),
    ("op get", &["--watch", "-w", "--follow", "-f"], "use 'reeve op watch ID'"),
    ("context", &["use-context", "switch"], "use 'reeve context use NAME'"),
    ("context", &["current", "current-context"], "use 'reeve context get'"),
    (
        "psql",
        &["-c", "--command", "-f", "--file", "-v", "-A", "-t", "-At", "-X", "--csv"],
        "psql's own options go after --, as in 'reeve psql TENANT -- -c SQL'",
    ),
];

/// Parses `words`, which begin with the program's name.
pub fn parse(mut root: Command, mut words: Vec<OsString>) -> Result<ArgMatches, clap::Error> {
    loop {
        let mut error = match root.try_get_matches_from_mut(&words) {
            Err(error) if is_unknown_word(&error) => error,
            parsed => return parsed,
        };
        let position = rejected_position(&mut root, &words);
        let (path, command) = failed_command(&error, &root);
        let mut advice = None;
        if let Some(at) = position {
            let word = words[at].to_string_lossy().into_owned();
            let next = words.get(at + 1).map(|next| next.to_string_lossy().into_owned());
            if let Some(corrected) = correction(&path, command, &word, next.as_deref()) {
                words.splice(at..=at, corrected.into_iter().map(OsString::from));
                continue;
            }
            advice = tip(&path, command, &word, next.as_deref());
        }
        match advice {
            Some(advice) => {
                error.remove(ContextKind::SuggestedSubcommand);
                error.remove(ContextKind::SuggestedArg);
                set_tip(&mut error, advice);
            }
            None => suggest_verbs(&mut error, &path, command),
        }
        return Err(error);
    }
}

fn is_unknown_word(error: &clap::Error) -> bool {
    matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand)
}

/// The index of the word that clap rejects, or `None` if that word follows `--`.
///
/// clap's error has no index. Searching for the word is not enough, because the same text may also be a flag's value.
/// So this function finds the shortest prefix of `words` that fails to parse.
fn rejected_position(root: &mut Command, words: &[OsString]) -> Option<usize> {
    let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
    (1..end)
        .find(|at| root.try_get_matches_from_mut(&words[..=*at]).is_err_and(|error| is_unknown_word(&error)))
}

/// The command that rejected the word, and its path.
fn failed_command<'a>(error: &clap::Error, root: &'a Command) -> (String, &'a Command) {
    // The usage reads "Usage: reeve group config [OPTIONS] <COMMAND>".
    let usage = error.get(ContextKind::Usage).map(ToString::to_string).unwrap_or_default();
    let (mut command, mut path) = (root, Vec::new());
    for word in usage.split_whitespace().skip(2) {
        let Some(below) = command.find_subcommand(word) else {
            break;
        };
        command = below;
        path.push(word);
    }
    (path.join(" "), command)
}

/// The replacement for `word`, if `word` has only one possible meaning.
fn correction(path: &str, command: &Command, word: &str, next: Option<&str>) -> Option<Vec<String>> {
    match word {
        "--json" | "--jsonl" | "--yaml" | "--wide" => {
            return Some(vec![format!("--output={}", word.trim_start_matches('-'))]);
        }
        _ if word == "--format" || word.starts_with("--format=") => {
            return Some(vec![word.replacen("--format", "--output", 1)]);
        }
        _ if command.find_subcommand(word).is_some() => return None,
        _ => {}
    }
    if let Some(noun) = singular(command, word) {
        let mut words = vec![noun.get_name().to_owned()];
        if next.is_none_or(|next| next.starts_with('-')) && noun.find_subcommand("ls").is_some() {
            words.push("ls".to_owned());
        }
        return Some(words);
    }
    // Synonyms do not apply at the top level, where they would turn `reeve get tenants` into `reeve status`.
    let verb = synonym(command, word).filter(|_| !path.is_empty())?;
    Some(vec![verb.get_name().to_owned()])
}

/// Finds the subcommand whose name is the singular of `word`, such as `tenant` for `tenants`.
fn singular<'a>(command: &'a Command, word: &str) -> Option<&'a Command> {
    let name = match word.strip_suffix("ies") {
        Some(stem) => format!("{stem}y"),
        None => word.strip_suffix('s')?.to_owned(),
    };
    command.find_subcommand(name).filter(|noun| noun.is_subcommand_required_set())
}

fn synonym<'a>(noun: &'a Command, word: &str) -> Option<&'a Command> {
    let row = SYNONYMS.iter().find(|row| row.contains(&word))?;
    row.iter().find_map(|verb| noun.find_subcommand(verb))
}

/// A tip that tells the user what to type instead of `word`.
fn tip(path: &str, command: &Command, word: &str, next: Option<&str>) -> Option<String> {
    if let Some(tip) = next.and_then(|next| noun_first(path, command, word, next)) {
        return Some(tip);
    }
    let word = word.split_once('=').map_or(word, |(flag, _)| flag);
    let is_guess = |guess: &&str| *guess == word || *guess == ANY_NAME && !word.starts_with('-');
    match TIPS.iter().find(|(after, guesses, _)| *after == path && guesses.iter().any(is_guess)) {
        Some((_, _, tip)) => Some((*tip).to_owned()),
        None => flag_tip(command, word),
    }
}

/// The tip for a verb that was typed before its noun, as in `reeve get tenants`.
fn noun_first(path: &str, command: &Command, verb: &str, noun: &str) -> Option<String> {
    let from_plural = singular(command, noun);
    let noun = from_plural.or_else(|| command.find_subcommand(noun))?;
    let verb = if from_plural.is_some() && matches!(verb, "get" | "show") { "ls" } else { verb };
    let verb = noun.find_subcommand(verb).or_else(|| synonym(noun, verb))?;
    let words = format!("{path} {} {}", noun.get_name(), verb.get_name());
    Some(format!("the noun comes first: 'reeve {}'", words.trim_start()))
}

/// The tip for a common flag of other tools, such as `--yes`, that users may try on any command.
fn flag_tip(command: &Command, flag: &str) -> Option<String> {
    let find = |long: &str| command.get_arguments().find(|arg| arg.get_long() == Some(long));
    let has_alias_yes = |arg: &clap::Arg| arg.get_all_aliases().is_some_and(|all| all.contains(&"yes"));
    let takes_tenant = command.get_positionals().any(|arg| arg.get_id() == "tenant");
    let tip = match (flag, find("confirm")) {
        ("--yes" | "-y" | "--force" | "-f", Some(confirm)) => {
            let name = confirm.get_value_names().and_then(|names| names.first());
            let name = name.map_or("NAME", |name| name.as_str());
            return Some(format!("{flag} does not confirm this command; use '--confirm {name}'"));
        }
        ("-y", None) if find("yes").is_some() || command.get_arguments().any(has_alias_yes) => "use '--yes'",
        ("--yes" | "-y", None) if command.is_subcommand_required_set() => {
            "leave it out; a destructive command takes '--confirm NAME' after its verb"
        }
        ("--yes" | "-y", None) => "leave it out; this command needs no confirmation",
        ("--tenant" | "--app" | "-a" | "--dbname" | "-d", _) if takes_tenant => {
            "name the tenant as an argument, without a flag"
        }
        ("--verbose" | "--debug", _) => "set REEVE_LOG=debug to see what the client does",
        _ => return None,
    };
    Some(tip.to_owned())
}

/// Removes destructive verbs from clap's spelling suggestions, and lists the noun's verbs.
fn suggest_verbs(error: &mut clap::Error, path: &str, noun: &Command) {
    if let Some(ContextValue::Strings(mut similar)) = error.remove(ContextKind::SuggestedSubcommand) {
        similar.retain(|word| {
            let name = noun.find_subcommand(word).map_or(word.as_str(), Command::get_name);
            !verbs::find(format!("{path} {name}").trim_start()).is_some_and(verbs::Verb::is_destructive)
        });
        if !similar.is_empty() {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(similar));
        }
    }
    if error.kind() == ErrorKind::InvalidSubcommand && !path.is_empty() {
        let verbs = noun.get_subcommands().filter(|verb| !verb.is_hide_set());
        let verbs: Vec<&str> = verbs.map(Command::get_name).filter(|verb| *verb != "help").collect();
        set_tip(error, format!("'reeve {path}' has these commands: {}", verbs.join(", ")));
    }
}

fn set_tip(error: &mut clap::Error, tip: String) {
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::command;

    fn words(line: &str) -> Vec<OsString> {
        std::iter::once("reeve").chain(line.split_whitespace()).map(OsString::from).collect()
    }

    fn error(line: &str) -> clap::Error {
        parse(command(), words(line)).expect_err(line)
    }

    #[test]
    fn an_unambiguous_guess_is_corrected() {
        for (typed, meant) in [
            ("tenant ls --json", "tenant ls --output=json"),
            ("--yaml tenant get hue", "--output=yaml tenant get hue"),
            ("tenant ls --format json", "tenant ls --output json"),
            ("tenant ls --format=json", "tenant ls --output=json"),
            ("tenants", "tenant ls"),
            ("tenants --region vn --json", "tenant ls --region vn --output=json"),
            ("tenants get hue", "tenant get hue"),
            ("policies", "policy ls"),
            ("backup stores", "backup store ls"),
            ("tenant describe hue", "tenant get hue"),
            ("op status op_1", "op get op_1"),
            ("regions add eu", "region create eu"),
            ("tenant update hue --connections 5", "tenant set hue --connections 5"),
            // Values, and the words after `--`, stay as they are.
            ("--context tenants tenants", "--context tenants tenant ls"),
            ("tenants --search=--json --json", "tenant ls --search=--json --output=json"),
            ("tenant info tenants", "tenant get tenants"),
            ("psql hue --json -- --json --yes tenants", "psql hue --output=json -- --json --yes tenants"),
        ] {
            let expected = command().try_get_matches_from(words(meant)).expect(meant);
            assert_eq!(parse(command(), words(typed)).expect(typed), expected, "{typed}");
        }
        assert_eq!(error("-- tenants").exit_code(), 2);
        assert_eq!(error("tenant delete --reason --json hue").exit_code(), 2);
    }

    #[test]
    fn the_verb_edit_is_corrected_to_set() {
        for noun in ["cdc", "webhook"] {
            let help = error(&format!("{noun} edit --help")).to_string();
            assert!(help.contains(&format!("Usage: reeve {noun} set")), "{help}");
        }
    }

    #[test]
    fn the_plural_of_a_noun_runs_its_ls_verb() {
        for noun in command().get_subcommands().filter(|noun| noun.find_subcommand("ls").is_some()) {
            let help = error(&format!("{}s --help", noun.get_name())).to_string();
            assert!(help.contains(&format!("Usage: reeve {} ls", noun.get_name())), "{help}");
        }
    }

    #[test]
    fn a_guess_that_is_not_corrected_gets_a_tip() {
        for (typed, expected) in [
            ("logs -f", "'reeve audit tail'"),
            ("status hue", "'reeve tenant status TENANT'"),
            ("tenant backup hue", "'reeve backup create TENANT'"),
            ("tenant restore hue", "'reeve restore TENANT'"),
            ("tenants copy hue", "--as NEW_TENANT"),
            ("tenant ls --label=tier=gold", "--search NAME=VALUE"),
            ("get tenants", "'reeve tenant ls'"),
            ("describe group vn-1", "'reeve group get'"),
            ("psql hue -c x", "'reeve psql TENANT -- -c SQL'"),
            ("tenant get --app hue", "name the tenant as an argument"),
            ("tenant delete hue --yes", "use '--confirm SLUG'"),
            ("tenants rm hue -y", "use '--confirm SLUG'"),
            ("group fence vn-1 --yes", "use '--confirm GROUP'"),
            ("--yes tenant delete hue", "'--confirm NAME'"),
            ("backup create hue --yes", "needs no confirmation"),
            ("rebalance -y", "use '--yes'"),
            ("token rm x", "'reeve token' has these commands: create, ls, revoke"),
            ("policy show x", "'reeve policy' has these commands: apply, ls,"),
            ("-o json group config list", "'reeve group config' has these commands: get, set, unset"),
        ] {
            let error = error(typed);
            assert!(error.use_stderr() && error.to_string().contains(expected), "{typed}: {error}");
        }
    }

    #[test]
    fn every_tip_is_reachable_and_names_commands_that_exist() {
        let mut root = command();
        for (path, guesses, tip) in TIPS {
            for guess in *guesses {
                let operand = if *path == "psql" { "hue" } else { "" };
                let error = error(&format!("{path} {operand} {guess}")).to_string();
                assert!(error.contains(tip), "{path} {guess}: {error}");
            }
            for line in tip.split("'reeve ").skip(1).filter_map(|rest| rest.split('\'').next()) {
                let parsed = root.try_get_matches_from_mut(words(line));
                assert!(!parsed.is_err_and(|error| is_unknown_word(&error)), "reeve {line}");
            }
        }
    }

    #[test]
    fn spelling_suggestions_omit_destructive_verbs() {
        for (typed, expected) in [
            ("tenant restore", vec![]),
            ("tenant reset", vec!["create", "resume"]),
            ("group failovers", vec![]),
        ] {
            let similar = match error(typed).get(ContextKind::SuggestedSubcommand) {
                Some(ContextValue::Strings(similar)) => similar.clone(),
                _ => Vec::new(),
            };
            assert_eq!(similar, expected, "{typed}");
        }
    }
}
