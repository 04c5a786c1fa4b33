//! Compares two dumps of one template, to find the values that the migrations generate at random. Every new tenant is
//! loaded from one dump, so all would share those values.

use std::collections::{BTreeMap, HashSet};
use std::hash::{DefaultHasher, Hasher};

use reeve_domain::consequence::{Consequence, Kind, some_names};
use reeve_schema::lexer::{Class, Lexer, Token};
use reeve_schema::{Action, Script, Statement, is_tools_table};

/// Enough tokens to name a statement's object, as in `CREATE MATERIALIZED VIEW schema.name`.
const LEADING_WORDS: usize = 6;

/// The hashes of the values in each column or definition. Rows may come in any order.
type Values = BTreeMap<String, HashSet<u64>>;

pub(super) fn consequence(first: &Script, second: &Script) -> Option<Consequence> {
    let places = differing(first, second);
    (!places.is_empty()).then(|| {
        Kind::SharedValues.because(format!(
            "the migrations generate random values in {}, and every new tenant would get the same ones. Generate a \
             secret in the application, after the tenant is created",
            some_names(&places)
        ))
    })
}

/// The columns and definitions in which `first` has a value that `second` lacks.
fn differing(first: &Script, second: &Script) -> Vec<String> {
    let (mut first, second) = (values(first), values(second));
    first.retain(|place, hashes| second.get(place).is_none_or(|others| !hashes.is_subset(others)));
    first.into_keys().collect()
}

fn values(dump: &Script) -> Values {
    let mut values = Values::new();
    for statement in &dump.statements {
        match &statement.action {
            Action::CopyIn { data, .. } => add_rows(&mut values, statement, data),
            _ => add_literals(&mut values, statement),
        }
    }
    values
}

/// `statement` is like `COPY schema.table (a, b) FROM stdin`.
fn add_rows(values: &mut Values, statement: &Statement, rows: &[u8]) {
    let is_name = |token: &Token<'_>| matches!(token.class, Class::Word | Class::QuotedName);
    let names = Lexer::new(&statement.sql).skip(1).take_while(|token| !token.is("from")).filter(is_name);
    let names: Vec<String> = names.map(|name| name.value()).collect();
    let [schema, table, columns @ ..] = names.as_slice() else {
        return;
    };
    if is_tools_table(schema, table) {
        return;
    }
    let mut found = vec![HashSet::new(); columns.len()];
    for row in rows.split(|byte| *byte == b'\n').filter(|row| !row.is_empty()) {
        for (hashes, value) in found.iter_mut().zip(row.split(|byte| *byte == b'\t')) {
            hashes.insert(hash_without_times(value));
        }
    }
    values.extend(columns.iter().map(|column| format!("{schema}.{table}.{column}")).zip(found));
}

/// Adds a definition's strings, such as a default or a function's body.
fn add_literals(values: &mut Values, statement: &Statement) {
    let is_literal = |token: &Token<'_>| matches!(token.class, Class::String | Class::DollarString);
    let leading = Lexer::new(&statement.sql).take(LEADING_WORDS);
    let last = leading.take_while(|token| !token.is("(") && !is_literal(token)).last();
    let place = &statement.sql[..last.map_or(0, |token| token.end())];
    for literal in Lexer::new(&statement.sql).filter(is_literal) {
        values.entry(place.to_owned()).or_default().insert(hash_without_times(literal.text.as_bytes()));
    }
}

/// Times differ between two builds too, but they are no secret. They may be inside other values, such as JSON.
fn hash_without_times(value: &[u8]) -> u64 {
    let (mut hasher, mut rest) = (DefaultHasher::new(), value);
    while !rest.is_empty() {
        let time = time_length(rest);
        let (piece, after) = rest.split_at(time.unwrap_or_else(|| count_digits(rest).max(1)));
        if time.is_none() {
            hasher.write(piece);
        }
        rest = after;
    }
    hasher.finish()
}

/// The length of the date, the time of day, or the Unix time with which `text` starts.
fn time_length(text: &[u8]) -> Option<usize> {
    let starts_like = |shape: &str| {
        let fits =
            |(wanted, found): (u8, &u8)| wanted == *found || (wanted == b'0' && found.is_ascii_digit());
        text.len() >= shape.len() && shape.bytes().zip(text).all(fits)
    };
    let whole = match (count_digits(text), text) {
        (4, _) if starts_like("0000-00-00") => return Some(10),
        (2, _) if starts_like("00:00:00") => 8,
        // Seconds to nanoseconds since 1970, in the years 2023 to 2039.
        (digits @ (10 | 13 | 16 | 19), [b'1', b'7'..=b'9', ..] | [b'2', b'0' | b'1', ..]) => digits,
        // Like 20270108164018.
        (14, [b'2', b'0', ..]) => 14,
        _ => return None,
    };
    Some(whole + text[whole..].strip_prefix(b".").map_or(0, |fraction| 1 + count_digits(fraction)))
}

fn count_digits(text: &[u8]) -> usize {
    text.iter().take_while(|byte| byte.is_ascii_digit()).count()
}

#[cfg(test)]
mod tests {
    use reeve_schema::{File, Layout, Migration};

    use super::*;

    fn dump(sql: String) -> Script {
        let file = File { path: "template.sql".to_owned(), bytes: sql.into_bytes() };
        Migration::parse(Layout::Dump, reeve_schema::Kind::Version, "1".to_owned(), file, None).unwrap().up
    }

    #[test]
    fn random_values_are_found_but_not_times_row_order_or_a_tools_history() {
        let json = |at: u64, key: u32| format!("1\t{{\"at\": {at}, \"k\": {key}}}");
        let times = |unix: u64, second: &str| format!("{unix}\t[\"2027-01-08T16:40:{second}Z\"]");
        let keys = [json(1_799_426_418_123, 1), json(1_799_426_420_007, 2)];
        let moments = [times(1_799_426_418, "18.123"), times(1_799_426_420, "20.007")];
        for (table, first, second, expected) in [
            ("site", "1\t9c1e-41d2", "1\t07aa-4f00", "public.site.Key"),
            ("site", "481516\ta", "234200\ta", "public.site.id"),
            ("site", keys[0].as_str(), keys[1].as_str(), "public.site.Key"),
            ("immigration", "1\ta", "1\tb", "public.immigration.Key"),
            ("site", "1\ta\n2\tb", "1\tb\n2\ta", ""),
            ("site", "1\t2027-01-08 23:59:59.5+00", "1\t2027-01-09 00:00:03+00", ""),
            ("site", moments[0].as_str(), moments[1].as_str(), ""),
            ("_prisma_migrations", "9c1e\ta", "07aa\ta", ""),
            ("flyway_schema_history", "1\t31", "1\t28", ""),
        ] {
            let [first, second] = [first, second]
                .map(|rows| dump(format!("COPY public.{table} (id, \"Key\") FROM stdin;\n{rows}\n\\.\n")));
            assert_eq!(differing(&first, &second).join(" "), expected, "{table}");
        }
    }

    #[test]
    fn a_random_value_in_a_definition_is_found_and_not_shown() {
        let [first, second] = ["9c1e", "07aa"].map(|key| {
            dump(format!(
                "CREATE TABLE public.t (a text DEFAULT 'same'); \
                 CREATE FUNCTION public.key() RETURNS text LANGUAGE sql AS $$ SELECT '{key}' $$;"
            ))
        });
        assert_eq!(differing(&first, &second), ["CREATE FUNCTION public.key"]);
    }
}
