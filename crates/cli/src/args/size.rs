//! Parses a size on the command line, such as `500MB`.

/// Parses a size into bytes. The size must be above zero and have a unit. Units are multiples of 1024, as in
/// PostgreSQL.
pub fn with_unit(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let has_unit = text.ends_with(|c: char| c.is_ascii_alphabetic());
    let bytes = parse_size::Config::new().with_binary().parse_size(text).ok();
    bytes
        .filter(|bytes| has_unit && *bytes > 0)
        .ok_or_else(|| "must be a size with a unit, such as 500MB or 20GB".to_owned())
}
