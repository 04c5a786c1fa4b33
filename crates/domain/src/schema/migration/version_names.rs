//! Finds a version by the name that developers use for it: `V3`, `20240611120000`, `0003_orders` or the file's name.
//!
//! A bare number is a position in the channel's list of versions.

use crate::cluster::version::RELEASE_0_2;
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::schema::Channel;
use crate::values::Name;

/// A version's name, and the path of its file.
pub type Version<'a> = (&'a str, &'a str);

/// The result of looking up a version from the text that a user entered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionMatch {
    /// The version's position in the channel's list, counted from 1. Position 0 is the empty database.
    pub number: u32,
    /// Whether the text was read as a position in the list.
    pub is_by_place: bool,
    /// Set if the text is ambiguous: it was read as a position, but another version's name starts with the same
    /// number. The value is the position of that other version.
    pub other: Option<u32>,
}

/// Finds the version that `text` refers to. `channel` is used only in the error message.
pub fn find(channel: &str, versions: &[Version<'_>], text: &str) -> Result<VersionMatch, String> {
    let (text, newest) = (text.trim(), versions.len() as u32);
    let matching = |test: &dyn Fn(&str) -> bool| -> Vec<u32> {
        let fits = |(name, path): &Version<'_>| test(name) || test(path) || test(file_name(path));
        (1..).zip(versions).filter(|(_, one)| fits(one)).map(|(number, _)| number).collect()
    };
    let wanted = leading_number(text).filter(|(_, rest)| rest.is_empty());
    let wanted = wanted.map(|(parts, _)| parts);
    let by_number =
        matching(&|name| wanted.is_some() && leading_number(name).map(|(parts, _)| parts) == wanted);
    // If no file has Flyway's `V` prefix, `v3` means position 3. This keeps compatibility with earlier releases.
    let has_prefix = |name: &str| name.starts_with(['V', 'B']) && leading_number(name).is_some();
    let digits = match matching(&has_prefix).is_empty() {
        true => text.trim_start_matches(['v', 'V']),
        false => text,
    };
    if let Some(number) = digits.parse::<u32>().ok().filter(|number| *number <= newest) {
        return Ok(VersionMatch {
            number,
            is_by_place: true,
            other: by_number.first().copied().filter(|_| !by_number.contains(&number)),
        });
    }
    let exact = (1..).zip(versions).find(|(_, (name, _))| *name == text);
    let is_newest = ["newest", "latest"].iter().any(|word| text.eq_ignore_ascii_case(word));
    let candidates = [
        exact.map(|(number, _)| number).into_iter().collect::<Vec<u32>>(),
        is_newest.then_some(newest).into_iter().collect(),
        by_number,
        matching(&|name| name.eq_ignore_ascii_case(text.trim_end_matches('/'))),
    ];
    let name = |number: u32| versions.get((number as usize).wrapping_sub(1)).map_or("0", |one| one.0);
    match candidates.iter().find(|found| !found.is_empty()).map(Vec::as_slice) {
        Some(&[number]) => Ok(VersionMatch { number, is_by_place: false, other: None }),
        Some(&[first, second, ..]) => Err(format!(
            "{text} could be {} or {} of channel {channel}; give the whole name",
            name(first),
            name(second)
        )),
        _ => Err(format!(
            "channel {channel} has no version {text}, its newest is {}; `reeve schema show {channel}` lists them",
            name(newest)
        )),
    }
}

/// Resolves the version text in a command to a position in the channel. While the cluster version is below 10, `V3`
/// always means the third version.
pub fn resolve(state: &State, name: &Name, channel: &Channel, text: &str) -> Result<u32, Refusal> {
    if state.cluster.version < RELEASE_0_2 {
        return super::versions::parse(name, channel, text);
    }
    let versions = channel.versions.iter();
    let versions: Vec<Version<'_>> =
        versions.map(|one| (one.name.as_str(), one.file.path.as_str())).collect();
    let found = find(name.as_str(), &versions, text).map_err(|why| Refusal::field("version", why))?;
    Ok(found.number)
}

/// Returns the label of a version for use in messages: its name, or its number if the name is unknown. While the
/// cluster version is below 10, the label is always the number. Messages are stored in the replicated state, so newer
/// nodes must produce the same text as older nodes.
pub fn label(state: &State, channel: &Name, version: u32) -> String {
    match super::versions::name(state, channel, version) {
        name if name.is_empty() || state.cluster.version < RELEASE_0_2 => version.to_string(),
        name => name.to_owned(),
    }
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Splits a name into the parts of its leading version number and the rest of the name. For `V01_2.0__a`, the parts
/// are 1 and 2.
fn leading_number(name: &str) -> Option<(Vec<&str>, &str)> {
    // A subfolder's number is not a version.
    if name.contains('/') {
        return None;
    }
    let prefixed = name.strip_prefix(['V', 'v', 'B', 'b']);
    // Only Flyway separates the parts with underscores. In other layouts an underscore starts the title.
    let separators: &[char] = match prefixed.is_some() || name.contains("__") {
        true => &['.', '_'],
        false => &['.', '-'],
    };
    let (mut parts, mut rest) = (Vec::new(), prefixed.unwrap_or(name));
    loop {
        let length = rest.bytes().take_while(u8::is_ascii_digit).count();
        if length == 0 {
            return None;
        }
        parts.push(rest[..length].trim_start_matches('0'));
        rest = &rest[length..];
        match rest.strip_prefix(separators) {
            Some(next) if next.starts_with(|c: char| c.is_ascii_digit()) => rest = next,
            _ => break,
        }
    }
    while parts.last() == Some(&"") {
        parts.pop();
    }
    Some((parts, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn look_up(names: &str, text: &str) -> String {
        let paths: Vec<String> = names.split(' ').map(|name| format!("sql/{name}.sql")).collect();
        let versions: Vec<Version<'_>> = names.split(' ').zip(paths.iter().map(String::as_str)).collect();
        match find("app", &versions, text) {
            Ok(VersionMatch { number, other: Some(other), .. }) => format!("place {number}, or {other}"),
            Ok(found) if found.is_by_place => format!("place {}", found.number),
            Ok(found) => found.number.to_string(),
            Err(why) => why,
        }
    }

    #[test]
    fn a_version_is_found_by_name_number_path_or_position() {
        let flyway = "V1__a V1.1__b V2__c V3__d V10";
        let drizzle = "0000_a 0001_b 0002_c";
        let dated = "20240101000000_a 2024-06-11-120000_b";
        for (names, text, expected) in [
            (flyway, "V3", "4"),
            (flyway, " v03.0 ", "4"),
            (flyway, "V1_1", "2"),
            (flyway, "1.1", "2"),
            (flyway, "V10", "5"),
            (flyway, "10", "5"),
            (flyway, "v2__C", "3"),
            (flyway, "V2__c.sql", "3"),
            (flyway, "sql/V2__c.sql", "3"),
            (flyway, "Latest", "5"),
            (flyway, "3", "place 3, or 4"),
            (flyway, "1", "place 1"),
            (flyway, "4", "place 4"),
            (flyway, "0", "place 0"),
            ("B5__all V6__a", "V5", "1"),
            (drizzle, "0002", "place 2, or 3"),
            (drizzle, "v3", "place 3"),
            (drizzle, "0002_c", "3"),
            (dated, "20240101000000", "1"),
            (dated, "2024-06-11-120000", "2"),
        ] {
            assert_eq!(look_up(names, text), expected, "{text} in {names}");
        }
        for (names, text, expected) in [
            (flyway, "V4", "channel app has no version V4, its newest is V10;"),
            (flyway, "V3__c", "channel app has no version"),
            (flyway, "", "channel app has no version"),
            ("7_a 007_b", "7", "7 could be 7_a or 007_b"),
        ] {
            assert!(look_up(names, text).starts_with(expected), "{text} in {names}");
        }
    }
}
