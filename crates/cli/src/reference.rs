//! Generates docs/reference/commands.md from the command line's own help texts, and the manual's table of consequences.

use clap::{Arg, Command};
use reeve_local::docs;
use reeve_proto::review::Kind;

use crate::app;
use crate::verbs::VERBS;

const INTRODUCTION: &str = "# Commands
Every command and option of `reeve`, generated from its help texts. [The command line](cli.md) explains contexts, output formats and exit codes.
";

/// Converts a help text to one line of Markdown. Escapes `<` and `*`, except inside code spans.
fn markdown(text: &str) -> String {
    let text = match text.split_once("\n\n") {
        Some((summary, details)) => format!("{}. {details}", summary.trim_end_matches('.')),
        None => text.to_owned(),
    };
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let escape = |(index, part): (usize, &str)| match index % 2 {
        0 => part.replace('<', "\\<").replace('*', "\\*"),
        _ => part.to_owned(),
    };
    let parts: Vec<String> = text.split('`').enumerate().map(escape).collect();
    parts.join("`")
}

fn option_row(arg: &Arg) -> String {
    let mut text =
        arg.get_long_help().or(arg.get_help()).map(|help| markdown(&help.to_string())).unwrap_or_default();
    let mut add = |label: &str, values: Vec<String>| {
        if !values.is_empty() {
            text = format!("{}. {label}: `{}`", text.trim_end_matches('.'), values.join("`, `"));
        }
    };
    if arg.get_action().takes_values() {
        let choices = arg.get_possible_values();
        let choices = choices.iter().filter(|choice| !choice.is_hide_set());
        add("One of", choices.map(|choice| choice.get_name().to_owned()).collect());
        let defaults = arg.get_default_values().iter().filter(|value| !value.is_empty());
        add("Default", defaults.map(|value| value.display().to_string()).collect());
    }
    add("Variable", arg.get_env().iter().map(|name| name.display().to_string()).collect());
    let text = text.trim_start_matches(". ");
    format!("| `{}` | {} |\n", arg.to_string().replace('|', "\\|"), text.replace('|', "\\|"))
}

fn option_table<'a>(args: impl Iterator<Item = &'a Arg>) -> String {
    let is_listed = |arg: &&Arg| !arg.is_hide_set() && !matches!(arg.get_id().as_str(), "help" | "version");
    let rows: String = args.filter(is_listed).map(option_row).collect();
    match rows.is_empty() {
        true => rows,
        false => format!("\n| Argument | Meaning |\n|---|---|\n{rows}"),
    }
}

fn section(path: &str, command: &Command, root: &Command) -> String {
    let about = command.get_long_about().or(command.get_about());
    let about = about.map(|about| markdown(&about.to_string())).unwrap_or_default();
    let is_common = |arg: &Arg| {
        let is_same = |common: &Arg| common.get_id() == arg.get_id() && common.get_help() == arg.get_help();
        root.get_arguments().any(is_same)
    };
    let options = option_table(command.get_arguments().filter(|arg| !is_common(arg)));
    let examples = command.get_after_long_help().or(command.get_after_help());
    let examples = examples.map(|text| format!("\n```text\n{}\n```\n", text.to_string().trim_end()));
    format!("\n## {path}\n{about}\n{options}{}", examples.unwrap_or_default())
}

#[test]
fn the_command_reference_lists_every_command_and_option() {
    let mut root = app::command();
    root.build();
    let common = option_table(root.get_arguments());
    let mut page = format!("{INTRODUCTION}\n## Common options{common}");
    app::walk(&root, "reeve", &mut |path, command| {
        if !command.is_subcommand_required_set() && !command.is_hide_set() {
            page += &section(path, command, &root);
        }
    });
    docs::check("reference/commands.md", |_| Ok(page)).unwrap();
}

#[test]
fn the_manual_lists_every_kind_of_consequence() {
    const RULE: &str = "| Kind | Flag | Meaning | Commands |\n|---|---|---|---|\n";
    let row = |kind: &Kind| {
        let verbs = VERBS.iter().filter(|verb| verb.consequences.contains(kind));
        let verbs: Vec<String> = verbs.map(|verb| format!("`{}`", verb.path)).collect();
        format!("| `{}` | `--{}` | {} | {} |\n", kind.name(), kind.flag(), kind.meaning(), verbs.join(", "))
    };
    let rows: String = Kind::ALL.iter().map(row).collect();
    docs::check("reference/consequences.md", |page| {
        Ok(format!("{}{RULE}{rows}", page.split_once(RULE).unwrap().0))
    })
    .unwrap();
}
