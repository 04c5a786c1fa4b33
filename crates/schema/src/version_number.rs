//! Parses the version numbers in file names.

use crate::Layout;

/// A version number such as `1.2.3`, compared part by part. Each part may have any number of digits. Leading zeros and
/// trailing zero parts are ignored, so `1.0` equals `01`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version(Vec<(usize, String)>);

impl Version {
    pub(crate) fn new<'a>(parts: impl IntoIterator<Item = &'a str>) -> Version {
        let mut parts: Vec<_> = parts.into_iter().map(number_key).collect();
        while parts.last().is_some_and(|(length, _)| *length == 0) {
            parts.pop();
        }
        Version(parts)
    }

    /// Parses the version in `name`, which is a file name without its suffix. Use this only for layouts whose file
    /// names start with a number.
    pub(crate) fn of(layout: Layout, name: &str) -> Option<Version> {
        let digits = leading_digits(name);
        let fits = match layout {
            Layout::Sqlx | Layout::GolangMigrate | Layout::Supabase => number_and_title(name).is_some(),
            Layout::Goose => number_and_title(name).is_some_and(|(number, _)| number > 0),
            _ => !digits.is_empty(),
        };
        // Hand-numbered files are often named 2024-06-11_x or 1.2_x.
        let further = name[digits.len()..]
            .split(['-', '.', '_'])
            .skip(1)
            .take_while(|part| layout == Layout::Numbered && is_number(part));
        fits.then(|| Version::new([digits].into_iter().chain(further)))
    }
}

/// Splits a name such as `20240611_add_orders` into number and title. The number is an `i64`, because the migration
/// tools store it as a bigint.
pub(crate) fn number_and_title(name: &str) -> Option<(i64, &str)> {
    let (number, title) = name.split_once('_').filter(|(number, _)| is_number(number))?;
    Some((number.parse().ok()?, title))
}

/// The version in the name of a Diesel folder. For example, `2024-06-11-120000_add_orders` gives `20240611120000`.
pub(crate) fn diesel_version(name: &str) -> String {
    name.split('_').next().unwrap_or_default().replace('-', "")
}

pub(crate) fn leading_digits(name: &str) -> &str {
    &name[..name.bytes().take_while(u8::is_ascii_digit).count()]
}

pub(crate) fn is_number(text: &str) -> bool {
    !text.is_empty() && leading_digits(text) == text
}

/// A sort key that compares digits as numbers, so that `2_b` sorts before `10_a`.
pub(crate) fn natural_key(mut text: &str) -> Vec<(usize, String)> {
    let mut key = Vec::new();
    while !text.is_empty() {
        let (words, rest) = text.split_at(text.find(|c: char| c.is_ascii_digit()).unwrap_or(text.len()));
        let digits = leading_digits(rest);
        key.extend([(0, words.to_owned()), number_key(digits)]);
        text = &rest[digits.len()..];
    }
    key
}

fn number_key(digits: &str) -> (usize, String) {
    let digits = digits.trim_start_matches('0');
    (digits.len(), digits.to_owned())
}

/// Like `strip_suffix`, but ignores case.
pub(crate) fn without_suffix<'a>(name: &'a str, suffix: &str) -> Option<&'a str> {
    let (stem, end) = name.split_at_checked(name.len().checked_sub(suffix.len())?)?;
    end.eq_ignore_ascii_case(suffix).then_some(stem)
}
