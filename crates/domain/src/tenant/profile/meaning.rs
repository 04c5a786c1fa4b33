//! The PostgreSQL settings that change what SQL means. A tenant keeps their values, wherever they were set.

/// Each setting, with its default on a server that Reeve runs.
pub const COMPARED: [(&str, &str); 17] = [
    ("timezone", "UTC"),
    ("timezone_abbreviations", "Default"),
    ("datestyle", "ISO, MDY"),
    ("intervalstyle", "postgres"),
    ("search_path", "\"$user\", public"),
    ("lc_monetary", "C"),
    ("lc_numeric", "C"),
    ("lc_time", "C"),
    ("default_text_search_config", "pg_catalog.simple"),
    ("default_transaction_isolation", "read committed"),
    ("bytea_output", "hex"),
    ("extra_float_digits", "1"),
    ("xmlbinary", "base64"),
    ("xmloption", "content"),
    ("standard_conforming_strings", "on"),
    ("array_nulls", "on"),
    ("transform_null_equals", "off"),
];

pub fn is_compared(name: &str) -> bool {
    COMPARED.into_iter().any(|(known, _)| known.eq_ignore_ascii_case(name))
}

/// Whether this is a setting's value on a server that Reeve runs, unless its group sets another.
pub fn is_default(name: &str, value: &str) -> bool {
    COMPARED.into_iter().any(|(known, default)| known == name && is_same(name, value, default))
}

/// Whether two texts are spellings of one value.
pub fn is_same(name: &str, one: &str, other: &str) -> bool {
    one == other || normalized(name, one) == normalized(name, other)
}

fn normalized(name: &str, value: &str) -> String {
    if name == "search_path" {
        return value.replace(", ", ",");
    }
    let value = value.to_ascii_lowercase().replace(' ', "");
    match name {
        "timezone" if matches!(value.trim_start_matches("etc/"), "utc" | "gmt") => "utc",
        "default_text_search_config" => value.trim_start_matches("pg_catalog."),
        "standard_conforming_strings" | "array_nulls" | "transform_null_equals" => match value.as_str() {
            "on" | "true" | "yes" | "1" => "on",
            _ => "off",
        },
        // The part after the dot is the encoding.
        "lc_monetary" | "lc_numeric" | "lc_time" => match value.split('.').next().unwrap_or_default() {
            "posix" => "c",
            locale => locale,
        },
        _ => value.as_str(),
    }
    .to_owned()
}
