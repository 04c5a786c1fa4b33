//! Lists the objects that a script would drop or empty, so that an operator can decide whether to run the script.

use super::Script;
use super::keywords::KeywordMatcher;
use super::lint::outer_tokens;
use super::units::qualified_name;

/// Object types that are spelled with more than one keyword.
const LONG_KINDS: [&[&str]; 9] = [
    &["materialized", "view"],
    &["foreign", "table"],
    &["operator", "class"],
    &["operator", "family"],
    &["owned", "by"],
    &["text", "search", "configuration"],
    &["text", "search", "dictionary"],
    &["text", "search", "parser"],
    &["text", "search", "template"],
];

impl Script {
    /// The prefix of an entry in [`Script::drops`] for a statement whose effect is unknown.
    pub const NOT_CHECKED: &str = "not checked: ";

    /// The dropped objects, such as `table visit` and `column ward.floor`. A statement that can run other code, such
    /// as `DO` or `CALL`, is listed as "not checked".
    pub fn drops(&self) -> Vec<String> {
        let mut all = Vec::new();
        for statement in &self.statements {
            let tokens = outer_tokens(statement);
            let words = KeywordMatcher(&tokens);
            if let Some(rest) = words.after(&["drop"]) {
                all.extend(dropped(rest));
            } else if let Some(rest) = words.after(&["alter", "table"]) {
                all.extend(dropped_from_table(rest));
            } else if let Some(rest) = words.after(&["truncate"]) {
                let name = |item: KeywordMatcher<'_>| qualified_name(item.skip(&["only"]));
                let tables = items(rest.skip(&["table"])).map(name);
                all.extend(tables.map(|table| format!("all rows of {table}{}", cascade(rest))));
            } else if let Some(rest) = words.after(&["delete", "from"]) {
                let rows = if rest.has(&["where"]) { "rows" } else { "all rows" };
                all.push(format!("{rows} of {}", qualified_name(rest.skip(&["only"]))));
            } else if words.after_any(&["do", "call", "select", "with", "merge"]).is_some()
                && !statement.is_setting()
            {
                let verb = tokens[0].text.to_ascii_uppercase();
                all.push(format!("{}the {verb} on line {}", Script::NOT_CHECKED, statement.line));
            }
        }
        all
    }
}

fn dropped(words: KeywordMatcher<'_>) -> Vec<String> {
    let long = LONG_KINDS.iter().find(|kind| words.starts(kind));
    let Some((kind, rest)) = words.0.split_at_checked(long.map_or(1, |kind| kind.len())) else {
        return Vec::new();
    };
    let kind: Vec<String> = kind.iter().map(|word| word.text.to_ascii_lowercase()).collect();
    let rest = KeywordMatcher(rest).skip(&["concurrently"]).skip(&["if", "exists"]);
    let describe = |item: KeywordMatcher<'_>| {
        let table = item.find(&["on"]).map(|table| format!(" on {}", qualified_name(table)));
        let (kind, name) = (kind.join(" "), qualified_name(item));
        format!("{kind} {name}{}{}", table.unwrap_or_default(), cascade(rest))
    };
    items(rest).map(describe).collect()
}

fn dropped_from_table(words: KeywordMatcher<'_>) -> Vec<String> {
    let words = words.skip(&["if", "exists"]).skip(&["only"]);
    let table = qualified_name(words);
    let dots = words.0.iter().skip(1).step_by(2).take_while(|word| word.is("."));
    let actions = KeywordMatcher(words.0.get(2 * dots.count() + 1..).unwrap_or_default());
    let describe = |action: KeywordMatcher<'_>| {
        let rest = action.after(&["drop"])?;
        let name = qualified_name(rest.skip_any(&["column", "constraint"]).skip(&["if", "exists"]));
        Some(match rest.starts(&["constraint"]) {
            true => format!("constraint {name} on {table}{}", cascade(rest)),
            false => format!("column {table}.{name}{}", cascade(rest)),
        })
    };
    items(actions.skip(&["*"])).filter_map(describe).collect()
}

fn items(list: KeywordMatcher<'_>) -> impl Iterator<Item = KeywordMatcher<'_>> {
    list.0.split(|word| word.is(",")).map(KeywordMatcher)
}

fn cascade(words: KeywordMatcher<'_>) -> &'static str {
    match words.0.last().is_some_and(|word| word.is("cascade")) {
        true => " and what depends on it",
        false => "",
    }
}
