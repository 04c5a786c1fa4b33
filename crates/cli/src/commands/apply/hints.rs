//! Rewrites the hints that `apply` shares with other commands, so that they name the file's fields instead of flags.

use crate::failure::Failure;

/// A longer text comes before the texts that it contains.
const FIELDS: [(&str, &str); 13] = [
    ("pass --layout ", "set layout: "),
    ("use --layout ", "set layout: "),
    ("with --layout", "in the field layout"),
    ("--layout ", "layout: "),
    ("--history-table", "history_table"),
    ("push with --squash", "first run `reeve schema push --squash`"),
    ("push with --tables-without-policies ", "set options.tables_without_policies: "),
    ("--tables-without-policies ", "options.tables_without_policies: "),
    ("with --tables", "of the field tables"),
    ("with --bearer-token-file", "in the field bearer_token"),
    ("--bearer-token-file", "the value of bearer_token"),
    ("add --no-credentials", "remove it from the file"),
    ("; --help has examples", ""),
];

pub(super) fn for_file(failure: Failure) -> Failure {
    let [what, why, fix] = [&failure.what, &failure.why, &failure.fix].map(|text| with_fields(text));
    Failure { what, why, fix, ..failure }
}

/// A whole command in backticks keeps its flags.
pub(super) fn with_fields(text: &str) -> String {
    let rewrite = |part: &str| match part.starts_with("reeve ") {
        true => part.to_owned(),
        false => FIELDS.iter().fold(part.to_owned(), |part, (flag, field)| part.replace(*flag, field)),
    };
    text.split('`').map(rewrite).collect::<Vec<_>>().join("`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_names_a_field_or_a_whole_command() {
        for (hint, expected) in [
            ("name the folder, or pass --layout sqlx", "name the folder, or set layout: sqlx"),
            ("or leave it out with --tables", "or leave it out of the field tables"),
            (
                "give --bearer-token-file again, or add --no-credentials",
                "give the value of bearer_token again, or remove it from the file",
            ),
            ("push with --squash", "first run `reeve schema push --squash`"),
            ("run `reeve schema push --layout sqlx`", "run `reeve schema push --layout sqlx`"),
            ("add --prune", "add --prune"),
        ] {
            let failure = for_file(Failure::usage(hint, hint).fix(hint));
            assert_eq!([failure.what, failure.why, failure.fix], [expected; 3]);
            assert_eq!(with_fields(expected), expected);
        }
    }
}
