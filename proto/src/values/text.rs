//! Validates free text: single lines, labels and settings.

use std::collections::{BTreeMap, HashMap};

use prost_types::value::Kind;
use reeve_types::values::{LABELS_MAX, Setting};

use crate::values::BadField;

const KEY_BYTES_MAX: usize = 63;
const LABEL_BYTES_MAX: usize = 255;
const SETTING_BYTES_MAX: usize = 1024;

/// Validates one line of text. Characters that could manipulate a terminal or a log are refused.
pub fn line(field: &str, text: &str, bytes_max: usize) -> Result<(), BadField> {
    match text.len() <= bytes_max && is_plain(text) {
        true => Ok(()),
        false => Err(BadField::new(
            field,
            format!("must be one line of at most {bytes_max} bytes, without control characters"),
        )),
    }
}

/// Makes text from an agent safe to display as one line. The text may contain names that a tenant chose, and those
/// names may have unsafe characters. Unlike `line`, this function replaces such characters instead of refusing the
/// text.
pub fn plain(text: &str) -> String {
    let shown = |c: char| match c {
        '\n' | '\r' | '\t' => ' ',
        c if is_odd(c) => '?',
        c => c,
    };
    text.chars().map(shown).collect()
}

fn is_plain(text: &str) -> bool {
    !text.chars().any(is_odd)
}

/// Whether a character is a control character, or a bidirectional override or isolate.
pub fn is_odd(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Reads labels.
pub fn labels_from_wire(
    field: &str,
    wire: &HashMap<String, String>,
) -> Result<BTreeMap<String, String>, BadField> {
    check_count(field, wire.len())?;
    let fits =
        |(key, value): (&String, &String)| is_key(key) && value.len() <= LABEL_BYTES_MAX && is_plain(value);
    if !wire.iter().all(fits) {
        let why = format!(
            "keys have 1 to {KEY_BYTES_MAX} bytes, values at most {LABEL_BYTES_MAX}, without control characters"
        );
        return Err(BadField::new(field, why));
    }
    Ok(wire.clone().into_iter().collect())
}

/// Reads settings. Nested values and fractions are refused.
pub fn settings_from_wire(
    field: &str,
    wire: Option<&prost_types::Struct>,
) -> Result<BTreeMap<String, Setting>, BadField> {
    check_count(field, wire.map_or(0, |wire| wire.fields.len()))?;
    let mut settings = BTreeMap::new();
    for (key, value) in wire.into_iter().flat_map(|s| &s.fields) {
        if !is_key(key) {
            let why = format!("keys have 1 to {KEY_BYTES_MAX} bytes, without control characters");
            return Err(BadField::new(field, why));
        }
        let Some(setting) = setting_from_wire(value) else {
            let why = format!(
                "must be a boolean, an integer or a string of at most {SETTING_BYTES_MAX} bytes without NUL"
            );
            return Err(BadField::new(format!("{field}.{key}"), why));
        };
        settings.insert(key.clone(), setting);
    }
    Ok(settings)
}

pub fn settings(from: &BTreeMap<String, Setting>) -> prost_types::Struct {
    let value = |setting: &Setting| match setting {
        Setting::Bool(b) => Kind::BoolValue(*b),
        Setting::Int(i) => Kind::NumberValue(*i as f64),
        Setting::Text(text) => Kind::StringValue(text.clone()),
    };
    let fields = from.iter().map(|(k, v)| (k.clone(), prost_types::Value { kind: Some(value(v)) }));
    prost_types::Struct { fields: fields.collect() }
}

/// Reads one setting. `None` if the value is not allowed.
pub fn setting_from_wire(wire: &prost_types::Value) -> Option<Setting> {
    // 2^53. Above this value, a double cannot represent every integer.
    const WHOLE_MAX: f64 = 9_007_199_254_740_992.0;
    match wire.kind.as_ref()? {
        Kind::BoolValue(b) => Some(Setting::Bool(*b)),
        Kind::NumberValue(n) if n.fract() == 0.0 && n.abs() <= WHOLE_MAX => Some(Setting::Int(*n as i64)),
        Kind::StringValue(text) if text.len() <= SETTING_BYTES_MAX && !text.contains('\0') => {
            Some(Setting::Text(text.clone()))
        }
        _ => None,
    }
}

fn check_count(field: &str, got: usize) -> Result<(), BadField> {
    match got <= LABELS_MAX {
        true => Ok(()),
        false => Err(BadField::new(field, format!("has {got}; at most {LABELS_MAX} are allowed"))),
    }
}

fn is_key(key: &str) -> bool {
    (1..=KEY_BYTES_MAX).contains(&key.len()) && is_plain(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_may_have_letters_of_any_language_but_no_control_characters() {
        for good in ["", "Bệnh viện Chợ Rẫy", "مستشفى", "a\u{200c}b"] {
            assert_eq!(line("name", good, 40), Ok(()));
        }
        for bad in ["a\nb", "a\0", "\u{1b}[2J", "a\u{202e}b", "a\u{2066}b", &"x".repeat(41)] {
            assert_eq!(line("name", bad, 40).unwrap_err().field, "name");
        }
    }

    #[test]
    fn plain_keeps_letters_and_replaces_control_characters() {
        for (text, shown) in [
            ("Bệnh viện مستشفى", "Bệnh viện مستشفى"),
            ("relation \u{1b}[2J\u{9b}1A", "relation ?[2J?1A"),
            ("a\u{202e}b\u{2066}c", "a?b?c"),
            ("one\n\ttwo\0", "one  two?"),
        ] {
            assert_eq!(plain(text), shown);
            assert!(is_plain(&plain(text)));
        }
    }
}
