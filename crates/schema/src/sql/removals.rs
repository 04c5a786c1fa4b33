//! Finds the tables and columns whose values a statement removes, so that they can be checked before it runs.

use std::fmt;

use super::keywords::KeywordMatcher;
use super::lexer::{Class, Lexer, Token};
use super::units::qualified_name;
use super::{Statement, type_changes};
use crate::sections::Section;

/// The comment with which a file accepts the loss of the values that it removes.
const ACCEPT_COMMENT: &str = "-- reeve:accept-data-loss";
/// The start of a line in a template's dump that names a table or column which the migration tool has dropped.
const DROPPED_NOTE: &str = "-- reeve:dropped ";
/// In PL/pgSQL, a new statement begins after each of these keywords.
const BLOCK_WORDS: [&str; 4] = ["begin", "else", "loop", "then"];
/// If one of these words follows `ALTER TABLE ... DROP`, no column is dropped.
const NOT_COLUMNS: [&str; 5] = ["constraint", "default", "expression", "identity", "not"];
/// How many tokens are read to find the name in a `CREATE TABLE`.
const LEADING_TOKENS: usize = 8;

/// Values that a statement removes. The names of tables and containers are spelled as in the statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removal {
    /// All rows of a table. With `cascades`, also those of the tables whose foreign keys refer to it.
    Rows { table: String, cascades: bool },
    /// `column` has no quotes.
    Column { table: String, column: String },
    /// The values of a column that do not survive a cast to each of `types` in turn.
    Cast { table: String, column: String, types: Vec<String> },
    /// An attribute of the composite type `of`, wherever that type is stored. `attribute` has no quotes.
    Attribute { of: String, attribute: String },
    /// The tables and columns that `DROP ... CASCADE` drops together with the named object.
    Dependents { of: Container, name: String },
    /// A table or column whose name is computed at run time.
    Computed,
}

/// A kind of object on which tables or columns can depend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Container {
    Schema,
    Type,
    Extension,
    Collation,
}

impl Removal {
    /// Whether a file has the comment that accepts the loss of the values that it removes.
    pub fn is_accepted_in(file: &[u8]) -> bool {
        String::from_utf8_lossy(file).contains(ACCEPT_COMMENT)
    }

    /// What one statement removes. A `DO` block counts as running all of its statements.
    pub fn of(sql: &str) -> Vec<Removal> {
        let verb = Lexer::new(sql).find(|token| token.class != Class::Comment);
        if !is_any(verb.as_ref(), &["alter", "delete", "do", "drop", "truncate", "update", "with"]) {
            return Vec::new();
        }
        let all = tokens(sql);
        if !is_any(verb.as_ref(), &["do"]) {
            return in_statement(&all);
        }
        strings(&all).iter().flat_map(|body| in_block(body)).collect()
    }

    /// The tables that any of these statements empties, each with whether that cascades. A name is a table's, or a
    /// schema's and a table's, without quotes.
    pub fn emptied_tables(statements: &str) -> Vec<(Vec<String>, bool)> {
        let mut found = Vec::new();
        for statement in tokens(statements).split(|token| token.is(";")) {
            let Some((first, last)) = statement.first().zip(statement.last()) else {
                continue;
            };
            for removal in Removal::of(&statements[first.start..last.end()]) {
                if let Removal::Rows { table, cascades } = removal {
                    found.push((Removal::name_parts(&table), cascades));
                }
            }
        }
        found
    }

    /// The parts of a qualified name, without quotes.
    pub fn name_parts(name: &str) -> Vec<String> {
        tokens(name).iter().step_by(2).map(Token::value).collect()
    }

    /// The line that records in a template's dump that the migration tool had the effect of this statement.
    pub fn note(sql: &str) -> String {
        format!("\n{DROPPED_NOTE}{}\n", serde_json::Value::from(sql))
    }

    /// The statements that [`Removal::note`] has recorded in a dump.
    pub fn noted(dump: &[u8]) -> Vec<String> {
        let lines = dump.split(|byte| *byte == b'\n');
        let notes = lines.filter_map(|line| line.strip_prefix(DROPPED_NOTE.as_bytes()));
        notes.filter_map(|json| serde_json::from_slice(json).ok()).collect()
    }
}

/// Sets [`Statement::removes`] in a section's statements. A table that the section itself creates is left out, because
/// it held no values before.
pub(super) fn mark(statements: &mut [Statement], section: &Section<'_>) {
    if section.pieces.iter().any(|piece| piece.text.contains(ACCEPT_COMMENT)) {
        return;
    }
    let mut created: Vec<String> = Vec::new();
    for statement in statements {
        statement.removes = Removal::of(&statement.sql);
        statement.removes.retain(|removal| match removal {
            Removal::Rows { table, cascades: false }
            | Removal::Column { table, .. }
            | Removal::Cast { table, .. } => !created.contains(table),
            _ => true,
        });
        created.extend(created_table(&statement.sql));
        if !created.is_empty() && may_rebind_names(&statement.sql) {
            created.clear();
        }
    }
}

/// The table of a `CREATE TABLE` that fails if the table exists.
fn created_table(sql: &str) -> Option<String> {
    let mut lexer = Lexer::new(sql).filter(|token| token.class != Class::Comment);
    lexer.next().filter(|verb| verb.is("create"))?;
    let leading: Vec<Token<'_>> = lexer.take(LEADING_TOKENS).collect();
    let name = KeywordMatcher(&leading).skip(&["unlogged"]).after(&["table"])?;
    (!name.starts(&["if", "not"])).then(|| qualified_name(name))
}

/// Whether a new table's name may stand for older rows after this statement.
fn may_rebind_names(sql: &str) -> bool {
    let mut lexer = Lexer::new(sql);
    let verb = lexer.next();
    is_any(verb.as_ref(), &["set", "reset"])
        || (is_any(verb.as_ref(), &["alter"])
            && lexer.any(|word| is_any(Some(&word), &["rename", "attach", "inherit", "schema"])))
}

fn in_block(body: &str) -> Vec<Removal> {
    let mut found = Vec::new();
    for piece in tokens(body).split(|token| token.is(";")) {
        let words = outer(piece);
        for at in (0..words.len()).filter(|at| *at == 0 || is_any(words.get(at - 1), &BLOCK_WORDS)) {
            found.extend(in_statement(from(piece, &words[at])));
        }
        let executed = KeywordMatcher(piece).find(&["execute"]);
        // A trigger's `EXECUTE FUNCTION` runs nothing yet.
        match executed.filter(|rest| rest.after_any(&["function", "procedure"]).is_none()).map(|rest| rest.0)
        {
            Some([text]) if is_string(text) => {
                for statement in tokens(&text.value()).split(|token| token.is(";")) {
                    found.extend(in_statement(statement));
                }
            }
            Some(parts) if may_remove(&strings(parts).join(" ")) => found.push(Removal::Computed),
            _ => {}
        }
    }
    found
}

/// Whether the constant parts of a statement that is built at run time are those of a removal.
fn may_remove(text: &str) -> bool {
    let all = tokens(text);
    let words = KeywordMatcher(&all);
    let drops_column = |at: usize| all[at].is("drop") && !is_any(all.get(at + 1), &NOT_COLUMNS);
    words.starts(&["drop", "table"])
        || words.starts(&["truncate"])
        || (words.starts(&["drop", "schema"]) && words.has(&["cascade"]))
        || (words.starts(&["delete", "from"]) && !words.has(&["where"]))
        || (words.starts(&["alter", "table"]) && (0..all.len()).any(drops_column))
}

fn in_statement(all: &[Token<'_>]) -> Vec<Removal> {
    if !is_any(all.first(), &["with"]) {
        return in_plain_statement(all);
    }
    let inserts = ["insert", "merge"].into_iter().any(|verb| KeywordMatcher(all).has(&[verb, "into"]));
    let (top, mut found, mut name) = (outer(all), Vec::new(), String::new());
    for three in top.windows(3) {
        if is_any(three.first(), &["with", "recursive", ","]) {
            name = three[1].value();
        }
        if is_any(three.first(), &["as", "materialized"]) && three[1].is("(") {
            let rest = from(all, &three[2]);
            let query = &from(all, &three[1])[1..];
            let query = &query[..query.len() - rest.len()];
            let query = query.split_last().map_or(query, |(_, inner)| inner);
            // Deleted rows that the statement inserts elsewhere are moved.
            let is_read = rest.iter().any(|word| word.value() == name);
            if !(inserts && is_read && is_any(query.first(), &["delete"])) {
                found.extend(in_plain_statement(query));
            }
            found.extend(in_plain_statement(rest));
        }
    }
    found
}

fn in_plain_statement(all: &[Token<'_>]) -> Vec<Removal> {
    let top = outer(all);
    let words = KeywordMatcher(&top);
    let cascades = is_any(words.0.last(), &["cascade"]);
    let rows = |list: KeywordMatcher<'_>, cascades: bool| -> Vec<Removal> {
        names(list).into_iter().map(|table| Removal::Rows { table, cascades }).collect()
    };
    if let Some(list) = words.after(&["drop", "table"]) {
        rows(list, false)
    } else if let Some(list) = words.after(&["truncate"]) {
        rows(list.skip(&["table"]), cascades)
    } else if let Some(rest) = words.after(&["delete", "from"]).filter(|rest| !rest.has(&["where"])) {
        rows(rest, false).into_iter().take(1).collect()
    } else if let Some(rest) = KeywordMatcher(all).after(&["alter", "table"]) {
        columns(rest.skip(&["if", "exists"]).skip(&["only"]))
    } else if let Some(rest) = words.after(&["update"]).filter(|rest| !rest.has(&["where"])) {
        emptied(rest.skip(&["only"]))
    } else if let Some(rest) = words.after(&["alter", "type"]) {
        let dropped = |action: &[Token<'_>]| {
            let name = KeywordMatcher(action).find(&["drop", "attribute"])?.skip(&["if", "exists"]);
            Some(Removal::Attribute { of: qualified_name(rest), attribute: name.value()?.0 })
        };
        rest.0.split(|word| word.is(",")).filter_map(dropped).collect()
    } else if let Some((of, list)) = words.after(&["drop"]).filter(|_| cascades).and_then(container) {
        names(list).into_iter().map(|name| Removal::Dependents { of, name }).collect()
    } else {
        Vec::new()
    }
}

/// The columns that an `UPDATE` sets to NULL.
fn emptied(words: KeywordMatcher<'_>) -> Vec<Removal> {
    // The `UPDATE SET` of a `MERGE` names no table.
    let Some(list) = words.find(&["set"]).filter(|_| !words.starts(&["set"])) else {
        return Vec::new();
    };
    let to_null = |assignment: &[Token<'_>]| {
        let (column, rest) = KeywordMatcher(assignment).value()?;
        let next = rest.after(&["=", "null"])?.0.first();
        (next.is_none() || is_any(next, &["::", "from", "returning"]))
            .then(|| Removal::Column { table: qualified_name(words), column })
    };
    list.0.split(|word| word.is(",")).filter_map(to_null).collect()
}

fn columns(words: KeywordMatcher<'_>) -> Vec<Removal> {
    let dots = words.0.iter().skip(1).step_by(2).take_while(|word| word.is(".")).count();
    let actions = KeywordMatcher(words.0.get(2 * dots + 1..).unwrap_or_default()).skip(&["*"]);
    let dropped = |action: &[Token<'_>]| {
        let rest = KeywordMatcher(action).after(&["drop"]).filter(|rest| !rest.starts(&["constraint"]))?;
        let (column, _) = rest.skip(&["column"]).skip(&["if", "exists"]).value()?;
        Some(Removal::Column { table: qualified_name(words), column })
    };
    let cast = |action: &[Token<'_>]| {
        let (column, types) = type_changes::of(action)?;
        Some(Removal::Cast { table: qualified_name(words), column, types })
    };
    let mut depth = 0usize;
    let each = actions.0.split(|word| {
        depth = (depth + usize::from(word.is("("))).saturating_sub(usize::from(word.is(")")));
        depth == 0 && word.is(",")
    });
    each.filter_map(|action| dropped(action).or_else(|| cast(action))).collect()
}

/// The tokens from `first` on.
fn from<'a>(all: &'a [Token<'a>], first: &Token<'_>) -> &'a [Token<'a>] {
    &all[all.partition_point(|token| token.start < first.start)..]
}

fn container(words: KeywordMatcher<'_>) -> Option<(Container, KeywordMatcher<'_>)> {
    let kinds = [
        ("schema", Container::Schema),
        ("type", Container::Type),
        ("domain", Container::Type),
        ("extension", Container::Extension),
        ("collation", Container::Collation),
    ];
    kinds.into_iter().find_map(|(keyword, kind)| Some((kind, words.after(&[keyword])?)))
}

fn names(list: KeywordMatcher<'_>) -> Vec<String> {
    let items = list.skip(&["if", "exists"]).0.split(|word| word.is(","));
    let items = items.map(|item| KeywordMatcher(item).skip(&["only"]));
    let named = items.filter(|item| item.0.first().is_some_and(|first| first.class != Class::Symbol));
    named.map(qualified_name).collect()
}

fn tokens(text: &str) -> Vec<Token<'_>> {
    Lexer::new(text).filter(|token| token.class != Class::Comment).collect()
}

/// The tokens outside parentheses. Each group in parentheses is represented by its `(`.
fn outer<'a>(all: &[Token<'a>]) -> Vec<Token<'a>> {
    let (mut kept, mut depth) = (Vec::new(), 0usize);
    for token in all {
        if depth == 0 {
            kept.push(*token);
        }
        depth = (depth + usize::from(token.is("("))).saturating_sub(usize::from(token.is(")")));
    }
    kept
}

fn strings(all: &[Token<'_>]) -> Vec<String> {
    all.iter().filter(|token| is_string(token)).map(Token::value).collect()
}

fn is_string(token: &Token<'_>) -> bool {
    matches!(token.class, Class::String | Class::DollarString)
}

fn is_any(word: Option<&Token<'_>>, choices: &[&str]) -> bool {
    word.is_some_and(|word| choices.iter().any(|choice| word.is(choice)))
}

impl fmt::Display for Removal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Removal::Rows { table, cascades: false } => write!(f, "table {table}"),
            Removal::Rows { table, cascades: true } => write!(f, "table {table} and those that refer to it"),
            Removal::Column { table, column } => write!(f, "column {table}.{column}"),
            Removal::Cast { table, column, types } => {
                write!(f, "the values of column {table}.{column} that do not fit {}", types.join(", then "))
            }
            Removal::Attribute { of, attribute } => write!(f, "attribute {of}.{attribute}"),
            Removal::Dependents { name, .. } => write!(f, "what depends on {name}"),
            Removal::Computed => f.write_str("an object whose name is computed"),
        }
    }
}
