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

/// Whether this time zone stands for that of whichever machine the server runs on.
pub fn is_zone_of_machine(zone: &str) -> bool {
    zone.eq_ignore_ascii_case("localtime")
}

/// Whether two texts are spellings of one value.
pub fn is_same(name: &str, one: &str, other: &str) -> bool {
    one == other || normalized(name, one) == normalized(name, other)
}

/// Whether the value means the same on every server. A `datestyle` may name only the format or only the order of dates,
/// and then takes the other half from the server.
pub fn is_whole(name: &str, value: &str) -> bool {
    !name.eq_ignore_ascii_case("datestyle") || matches!(date_style(value), (Some(_), Some(_)))
}

/// What sessions get on a server with the value `of_server`, if their database has the value `own`.
pub fn effective(name: &str, own: Option<&str>, of_server: &str) -> String {
    if !name.eq_ignore_ascii_case("datestyle") {
        return own.unwrap_or(of_server).to_owned();
    }
    let (own, of_server) = (date_style(own.unwrap_or_default()), date_style(of_server));
    format!("{}, {}", own.0.or(of_server.0).unwrap_or("ISO"), own.1.or(of_server.1).unwrap_or("MDY"))
}

/// Whether `value` is `half` with the other half added, as it is after a move to a server that has another.
pub fn completes(name: &str, value: &str, half: &str) -> bool {
    !is_whole(name, half)
        && is_whole(name, value)
        && effective(name, Some(half), value) == effective(name, None, value)
}

/// The format and the order that a `datestyle` names, by the rules of PostgreSQL's `check_datestyle`.
fn date_style(value: &str) -> (Option<&'static str>, Option<&'static str>) {
    let (mut format, mut order, mut implied_order) = (None, None, None);
    for word in value.to_ascii_lowercase().split(',') {
        match word.trim().trim_matches('"') {
            "iso" => format = Some("ISO"),
            "sql" => format = Some("SQL"),
            "german" => (format, implied_order) = (Some("German"), Some("DMY")),
            "ymd" => order = Some("YMD"),
            "dmy" => order = Some("DMY"),
            "mdy" | "us" => order = Some("MDY"),
            "default" => implied_order = None,
            word if word.starts_with("postgres") => format = Some("Postgres"),
            word if word.starts_with("euro") => order = Some("DMY"),
            word if word.starts_with("noneuro") => order = Some("MDY"),
            _ => {}
        }
    }
    (format, order.or(implied_order))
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
