//! Parses the `CHECK` constraints of one column, as `pg_get_constraintdef` prints them.
//!
//! Only numeric bounds and lists of allowed values are recognized. Other constraints are ignored here. `Masker::check`
//! still lists their columns as unchecked.

use reeve_domain::backup::mask::rules::Decimal;

/// The lowest and highest values that the constraints allow, for numbers with `decimals` decimal places. Both bounds
/// are inclusive. For example, with one decimal place, the lowest value for `> 0.5` is 0.6.
pub(super) fn bounds(checks: &[String], column: &str, decimals: i32) -> (Option<Decimal>, Option<Decimal>) {
    let step = 10i64.pow((Decimal::SCALE - decimals).max(0).unsigned_abs());
    let (mut lows, mut highs) = (Vec::new(), Vec::new());
    for condition in conditions(checks, column) {
        let Some((operator, operand)) = condition.split_once(' ') else {
            continue;
        };
        // Only a cast may follow the number.
        let (number, cast) = operand.split_once("::").unwrap_or((operand, ""));
        let is_cast = cast.chars().all(|c| c.is_ascii_lowercase() || c == ' ' || c == ':');
        let Some(Decimal(number)) = Decimal::parse(number.trim_matches('\'')).filter(|_| is_cast) else {
            continue;
        };
        let (below, above) = (number.div_euclid(step) * step, -(-number).div_euclid(step) * step);
        match operator {
            // A bound of zero is unnecessary, because a noise rule never changes a value's sign.
            _ if number == 0 => {}
            ">=" => lows.push(above),
            ">" => lows.push(below + step),
            "<=" => highs.push(below),
            "<" => highs.push(above - step),
            _ => {}
        }
    }
    (lows.into_iter().max().map(Decimal), highs.into_iter().min().map(Decimal))
}

/// Whether a constraint allows only the values that it lists.
pub(super) fn lists_values(checks: &[String], column: &str) -> bool {
    conditions(checks, column).any(|condition| condition.starts_with("= ANY ARRAY["))
}

/// The conditions that every value of the column must meet, without the column's name and without parentheses. For
/// example, `(pulse >= 20)` gives `>= 20`.
fn conditions(checks: &[String], column: &str) -> impl Iterator<Item = String> {
    checks.iter().flat_map(move |check| {
        let check = check.replace(['(', ')', '"'], "");
        let check = check.trim_start_matches("CHECK ");
        let after_name = |text: &str| {
            let rest = text.strip_prefix(column).or(text.strip_prefix("VALUE"))?;
            Some(rest.trim_start_matches("::text").strip_prefix(' ')?.to_owned())
        };
        let check = match check.split_once(" OR ") {
            Some((first, rest)) if after_name(first).as_deref() == Some("IS NULL") => rest,
            _ => check,
        };
        // The test for `NOT ` also skips NOT VALID constraints, which older rows may violate.
        let is_plain = !check.contains(" OR ") && !check.contains("NOT ") && !check.contains("CASE");
        let parts = check.split(" AND ").filter(|_| is_plain);
        parts.filter_map(after_name).collect::<Vec<_>>()
    })
}
