//! Converts a value from PostgreSQL's text format to JSON, with Debezium's mapping of types. Numbers keep their full
//! precision.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// All settings that affect how PostgreSQL prints a value. Both the snapshot session and the replication session use
/// them.
pub const SETTINGS: [(&str, &str); 9] = [
    ("client_encoding", "UTF8"),
    ("DateStyle", "ISO, MDY"),
    ("TimeZone", "UTC"),
    ("IntervalStyle", "iso_8601"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
    ("lc_monetary", "C"),
    ("quote_all_identifiers", "off"),
    ("search_path", "pg_catalog,pg_temp"),
];

const MICROS_PER_DAY: i128 = 86_400_000_000;

/// How a column's values are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Encoding {
    kind: Kind,
    is_array: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Boolean,
    Number,
    Money,
    Bytes,
    Date,
    Time,
    Timestamp,
    ZonedTimestamp,
    Text,
}

impl Encoding {
    /// Chooses the encoding for a type. `type_name` is the name that `format_type` prints.
    pub(super) fn of(type_name: &str) -> Encoding {
        let element = type_name.strip_suffix("[]");
        let name = element.unwrap_or(type_name);
        let name = name.replace(|c: char| c.is_ascii_digit() || c == '(' || c == ')', "");
        let kind = match name.as_str() {
            "boolean" => Kind::Boolean,
            "smallint" | "integer" | "bigint" | "oid" | "real" | "double precision" => Kind::Number,
            "money" => Kind::Money,
            "bytea" => Kind::Bytes,
            "date" => Kind::Date,
            "time without time zone" => Kind::Time,
            "timestamp without time zone" => Kind::Timestamp,
            "timestamp with time zone" => Kind::ZonedTimestamp,
            _ => Kind::Text,
        };
        Encoding {
            kind,
            // A `box[]` separates its elements with semicolons instead of commas, so it is written as plain text.
            is_array: element.is_some_and(|element| element != "box"),
        }
    }

    /// Writes a value as JSON. A value that its JSON type cannot represent, such as `NaN`, is written as a string.
    pub(super) fn write(self, text: &str, out: &mut Vec<u8>) {
        let start = out.len();
        let written = match self.is_array {
            true => array(self.kind, text, out),
            false => scalar(self.kind, text, out),
        };
        if written.is_none() {
            out.truncate(start);
            string(text, out);
        }
    }
}

pub(super) fn string(text: &str, out: &mut Vec<u8>) {
    // Writing to a Vec cannot fail.
    let _ = serde_json::to_writer(out, text);
}

/// Writes a value that is not an array. Returns `None`, and writes nothing, if the text cannot be converted.
fn scalar(kind: Kind, text: &str, out: &mut Vec<u8>) -> Option<()> {
    match kind {
        Kind::Text => string(text, out),
        Kind::Boolean => match text {
            "t" | "true" => out.extend_from_slice(b"true"),
            "f" | "false" => out.extend_from_slice(b"false"),
            _ => return None,
        },
        Kind::Number if is_number(text) => out.extend_from_slice(text.as_bytes()),
        Kind::Number => return None,
        Kind::Money => string(&text.replace(['$', ','], ""), out),
        Kind::Bytes => string(&STANDARD.encode(hex::decode(text.strip_prefix("\\x")?).ok()?), out),
        Kind::Date => {
            let (date, is_bc) = era(text);
            write!(out, "{}", days(date, is_bc)?).ok()?;
        }
        Kind::Time => write!(out, "{}", micros(text)?).ok()?,
        Kind::Timestamp => {
            let (text, is_bc) = era(text);
            let (date, time) = text.split_once(' ')?;
            write!(out, "{}", days(date, is_bc)? * MICROS_PER_DAY + micros(time)?).ok()?;
        }
        Kind::ZonedTimestamp => {
            let (date, time) = text.strip_suffix("+00")?.split_once(' ')?;
            string(&format!("{date}T{time}Z"), out);
        }
    }
    Some(())
}

/// Whether the text is a valid JSON number. Even a numeric column needs this check, because a masking rule can replace
/// its value with any text.
fn is_number(text: &str) -> bool {
    text.ends_with(|c: char| c.is_ascii_digit())
        && serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
}

fn era(text: &str) -> (&str, bool) {
    text.strip_suffix(" BC").map_or((text, false), |text| (text, true))
}

fn three_numbers(text: &str, separator: char) -> Option<[i128; 3]> {
    let mut parts = text.splitn(3, separator).map(|part| part.parse::<u32>().ok().map(i128::from));
    Some([parts.next()??, parts.next()??, parts.next()??])
}

/// Days since 1970 in the proleptic Gregorian calendar. This does not use `jiff`, because PostgreSQL supports a much
/// wider range of years.
fn days(date: &str, is_bc: bool) -> Option<i128> {
    let [year, month, day] = three_numbers(date, '-')?;
    let year = if is_bc { 1 - year } else { year };
    // Count years from March, so that a leap day is the last day of its year.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let leap_days = year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400);
    Some(year * 365 + leap_days + (153 * month + 2) / 5 + day - 719_469)
}

fn micros(time: &str) -> Option<i128> {
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let [hours, minutes, seconds] = three_numbers(time, ':')?;
    let scale = 10_i128.pow(6_u32.checked_sub(u32::try_from(fraction.len()).ok()?)?);
    Some(((hours * 60 + minutes) * 60 + seconds) * 1_000_000 + fraction.parse::<i128>().ok()? * scale)
}

fn array(kind: Kind, text: &str, out: &mut Vec<u8>) -> Option<()> {
    // If the array's lower bound is not 1, the text starts with the bounds, as in `[0:1]={a,b}`. Skip them.
    let mut rest = &text[text.find('{')?..];
    let (element, start) = (Encoding { kind, is_array: false }, out.len());
    while let Some(first) = rest.bytes().next() {
        let mut length = 1;
        match first {
            b'{' => out.push(b'['),
            b'}' => out.push(b']'),
            b',' => out.push(b','),
            b'"' => {
                let (mut value, mut characters) = (String::new(), rest[1..].chars());
                loop {
                    match characters.next()? {
                        '"' => break,
                        '\\' => value.push(characters.next()?),
                        other => value.push(other),
                    }
                }
                length = rest.len() - characters.as_str().len();
                element.write(&value, out);
            }
            _ => {
                length = rest.find([',', '}'])?;
                match &rest[..length] {
                    "NULL" => out.extend_from_slice(b"null"),
                    value => element.write(value, out),
                }
            }
        }
        rest = &rest[length..];
    }
    serde_json::from_slice::<serde::de::IgnoredAny>(&out[start..]).ok().map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_written_as_debezium_maps_them() {
        let timestamp = "timestamp(3) without time zone";
        for (type_name, text, json) in [
            ("boolean", "t", "true"),
            ("boolean", "f", "false"),
            ("boolean", "maybe", r#""maybe""#),
            ("bigint", "-9223372036854775808", "-9223372036854775808"),
            ("integer", "007", r#""007""#),
            ("double precision", "1.5e+300", "1.5e+300"),
            ("real", "-Infinity", r#""-Infinity""#),
            ("numeric(40,20)", "12345678901234567890.10", r#""12345678901234567890.10""#),
            ("money", "-$1,234.50", r#""-1234.50""#),
            ("bytea", "\\x00ff", r#""AP8=""#),
            ("date", "1970-01-01", "0"),
            ("date", "2024-02-29", "19782"),
            ("date", "0001-12-31 BC", "-719163"),
            ("date", "infinity", r#""infinity""#),
            ("time without time zone", "24:00:00", "86400000000"),
            (timestamp, "2018-06-20 15:13:16.945104", "1529507596945104"),
            (timestamp, "1969-12-31 23:59:59.5", "-500000"),
            ("timestamp with time zone", "2018-06-20 15:13:16.9+00", r#""2018-06-20T15:13:16.9Z""#),
            ("jsonb", r#"{"a": "\n"}"#, r#""{\"a\": \"\\n\"}""#),
            ("integer[]", "[0:1][1:1]={{1},{NULL}}", "[[1],[null]]"),
            ("text[]", r#"{ệ,"NULL","a\"\\,}",""}"#, r#"["ệ","NULL","a\"\\,}",""]"#),
            ("text[]", "{}", "[]"),
            ("text[]", "{a,{b}", r#""{a,{b}""#),
            ("box[]", "{(1,1),(0,0)}", r#""{(1,1),(0,0)}""#),
        ] {
            let mut out = Vec::new();
            Encoding::of(type_name).write(text, &mut out);
            assert_eq!(String::from_utf8(out).unwrap(), json, "{type_name} {text}");
        }
    }
}
