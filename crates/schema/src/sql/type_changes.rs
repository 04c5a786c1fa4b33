//! Finds the casts through which `ALTER COLUMN ... TYPE` sends a column's values.

use super::keywords::KeywordMatcher;
use super::lexer::{Class, Token};

/// The words that can continue a type's name, as in `timestamp with time zone`.
const TYPE_WORDS: &str =
    "array character char day hour minute month precision second time to varying with without year zone";

/// The column of one action of `ALTER TABLE`, and the types to which it is cast in turn. `None` for another action, and
/// for a `USING` expression that is more than casts of the column.
pub(super) fn of(action: &[Token<'_>]) -> Option<(String, Vec<String>)> {
    let (column, rest) = KeywordMatcher(action).after(&["alter"])?.skip(&["column"]).value()?;
    let (new, rest) = type_name(rest.skip(&["set", "data"]).after(&["type"])?)?;
    let mut types = Vec::new();
    if let Some(using) = rest.find(&["using"]) {
        casts(using, &column, &mut types).filter(|rest| rest.0.is_empty())?;
    }
    types.push(new);
    types.dedup();
    Some((column, types))
}

/// Reads the column with its casts and parentheses, and returns the remaining tokens.
fn casts<'a>(words: KeywordMatcher<'a>, column: &str, types: &mut Vec<String>) -> Option<KeywordMatcher<'a>> {
    let (mut rest, mut open) = (words, 0usize);
    while let Some(inner) = rest.skip(&["cast"]).after(&["("]) {
        (rest, open) = (inner, open + 1);
    }
    if rest.0.get(1).is_some_and(|next| next.is(".")) {
        rest = KeywordMatcher(&rest.0[2..]);
    }
    rest = rest.value().filter(|(name, _)| name == column)?.1;
    loop {
        if let Some(cast) = rest.after_any(&["::", "as"]) {
            let (name, after) = type_name(cast)?;
            types.push(name);
            rest = after;
        } else if let Some(after) = rest.after(&[")"]).filter(|_| open > 0) {
            (rest, open) = (after, open - 1);
        } else {
            return Some(rest);
        }
    }
}

/// Reads a type with its modifiers, and also returns the remaining tokens.
fn type_name(words: KeywordMatcher<'_>) -> Option<(String, KeywordMatcher<'_>)> {
    let (mut name, mut depth, mut length) = (String::new(), 0usize, 0);
    for token in words.0 {
        let continues = name.is_empty()
            || name.ends_with('.')
            || depth > 0
            || [".", "(", "["].into_iter().chain(TYPE_WORDS.split(' ')).any(|word| token.is(word));
        if !continues {
            break;
        }
        if token.class != Class::Symbol && !name.is_empty() && !name.ends_with(['.', '(', '[', '-']) {
            name.push(' ');
        }
        name.push_str(token.text);
        depth += usize::from(token.is("(") || token.is("["));
        depth = depth.saturating_sub(usize::from(token.is(")") || token.is("]")));
        length += 1;
    }
    (length > 0).then_some((name, KeywordMatcher(&words.0[length..])))
}
