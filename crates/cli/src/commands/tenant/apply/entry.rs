//! Turns the rows of a tenant list into checked values, without asking the registry.

use std::collections::{BTreeMap, BTreeSet};

use reeve_client::v1::{claim::Kind, tenant::Class};
use reeve_convert::typed::label;
use reeve_domain::tenant::Setting;
use reeve_domain::values::{Cidr, Claim, Name, Slug};

use super::Problems;
use super::column::{Cell, Column, Position, Row, trim};
use super::file::File;
use super::{heading, spreadsheet, yaml};
use crate::args::claim;
use crate::commands::tenant::set::setting;

const TENANTS_MAX: usize = 5_000;
/// The error values that a spreadsheet saves when a formula fails.
const FORMULA_ERRORS: [&str; 5] = ["#N/A", "#REF!", "#VALUE!", "#NAME?", "#DIV/0!"];
const QUOTE: &str = "double quotes around a value make it text";

/// One tenant's values from the file. A field is `None` if its cell is empty or its column is missing.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Entry {
    pub slug: String,
    pub name: Option<String>,
    pub region: Option<String>,
    pub allowed_regions: Option<BTreeSet<String>>,
    pub channel: Option<String>,
    pub schema_version: Option<String>,
    pub class: Option<Class>,
    pub allowlist: Option<BTreeSet<String>>,
    pub connections: Option<u32>,
    pub locale: Option<String>,
    pub claims: BTreeSet<Claim>,
    /// The kinds of claim (domain, header or subject) that the row specifies. For these kinds, `claims` replaces the
    /// tenant's current claims.
    pub claim_kinds: BTreeSet<Kind>,
    pub labels: BTreeMap<String, String>,
    pub settings: BTreeMap<String, Setting>,
}

/// Returns the file's valid entries. The errors in invalid entries are added to `problems`.
pub(super) fn all(file: &File, problems: &mut Problems) -> Result<Vec<(Position, Entry)>, String> {
    let rows = match file.is_yaml {
        true => yaml::rows(&file.text, problems)?,
        false => spreadsheet::rows(&file.text, problems)?,
    };
    match rows.len() {
        0 => return Err("it lists no tenant".to_owned()),
        count @ 1.. if count > TENANTS_MAX => {
            return Err(format!("it lists {count} tenants; split it into files of at most {TENANTS_MAX}"));
        }
        _ => {}
    }
    let mut entries = Vec::new();
    let mut first_use: BTreeMap<Claim, Position> = BTreeMap::new();
    let mut setting_types = BTreeMap::new();
    for Row { position, cells } in rows {
        let known_problems = problems.count();
        if !cells.iter().any(|(column, _)| *column == Column::Slug) {
            problems.add(position, "the slug is missing");
        }
        let mut entry = Entry::default();
        for (column, cell) in cells {
            if let Column::Unknown(heading) = &column {
                problems.skip(heading::ignored(heading));
            } else if let Err(why) = entry.set(&column, cell) {
                problems.add(position, format!("{}: {why}", column.name()));
            }
        }
        let slug = Slug::parse(&entry.slug).ok().map(Claim::Slug);
        for claim in slug.iter().chain(&entry.claims) {
            match first_use.get(claim) {
                Some(first) => problems.add(position, format!("{claim} is also in {first}")),
                None => drop(first_use.insert(claim.clone(), position)),
            }
        }
        for (name, value) in &entry.settings {
            let (first, expected) =
                *setting_types.entry(name.clone()).or_insert((position, type_name(value)));
            if type_name(value) != expected {
                let why = format!("is {}, but {expected} in {first}; {QUOTE}", type_name(value));
                problems.add(position, format!("setting.{name}: {} {why}", setting::json(value)));
            }
        }
        if problems.count() == known_problems {
            entries.push((position, entry));
        }
    }
    Ok(entries)
}

impl Entry {
    fn set(&mut self, column: &Column, cell: Cell) -> Result<(), String> {
        let lower = |text: &str| text.to_lowercase();
        let name = |text: &str| checked(text, Name::parse(&lower(text))).map(String::from);
        match (column, cell) {
            (_, Cell::Text(text)) if FORMULA_ERRORS.contains(&text.as_str()) => {
                return Err(format!("{text} is a spreadsheet's error value"));
            }
            (Column::Slug, Cell::Text(text)) => {
                self.slug = checked(&text, Slug::parse(&lower(&text)))?.into()
            }
            (Column::Name, Cell::Text(text)) => self.name = Some(text),
            (Column::Region, Cell::Text(text)) => self.region = Some(name(&text)?),
            (Column::Channel, Cell::Text(text)) => self.channel = Some(name(&text)?),
            (Column::SchemaVersion, Cell::Text(text)) => self.schema_version = Some(text),
            (Column::Locale, Cell::Text(text)) => self.locale = Some(text),
            (Column::Class, Cell::Text(text)) => {
                self.class = Some(match lower(&text).as_str() {
                    "shared" => Class::Shared,
                    "dedicated" => Class::Dedicated,
                    _ => return Err(format!("{text:?} is neither shared nor dedicated")),
                });
            }
            (Column::Connections, Cell::Text(text)) => {
                let number = without_zero_fraction(&text).parse().ok().filter(|number| *number > 0);
                self.connections =
                    Some(number.ok_or_else(|| format!("{text:?} is not a whole number above 0"))?);
            }
            (Column::AllowedRegions, cell) => {
                let regions: Result<_, _> = items(cell, true).iter().map(|text| name(text)).collect();
                self.allowed_regions = Some(regions?);
            }
            (Column::Allowlist, cell) => {
                let range = |text: &String| checked(text, Cidr::parse(text)).map(String::from);
                self.allowlist = Some(items(cell, true).iter().map(range).collect::<Result<_, _>>()?);
            }
            (Column::Claims(kind), cell) => {
                self.claim_kinds.insert(*kind);
                for text in items(cell, *kind == Kind::Domain) {
                    let claim = checked(&text, claim::parse(*kind, &text))?;
                    // Require a dot. Otherwise a word such as "none" would be accepted as a domain, and the typo "cho
                    // ray.example" would be read as two domains.
                    if *kind == Kind::Domain && !claim.key().contains('.') {
                        return Err(format!("{text:?} is not a domain: it has no dot"));
                    }
                    self.claims.insert(claim);
                }
            }
            (Column::Labels, cell) => {
                for text in items(cell, false) {
                    self.labels.extend([label(&text)?]);
                }
            }
            (Column::Settings, cell) => {
                for text in items(cell, false) {
                    self.settings.extend([setting::pair(&text)?]);
                }
            }
            (Column::Label(key), Cell::Text(text)) => self.labels.extend([(key.clone(), text)]),
            (Column::Setting(key), Cell::Text(text)) => {
                self.settings.extend([(key.clone(), setting_value(&text)?)])
            }
            (Column::Setting(key), Cell::Typed(value)) => {
                self.settings.extend([(key.clone(), setting::exact(value)?)])
            }
            _ => return Err("takes a single value".to_owned()),
        }
        Ok(())
    }
}

fn setting_value(text: &str) -> Result<Setting, String> {
    match setting::value(without_zero_fraction(text)) {
        number @ Setting::Int(_) => setting::exact(number),
        _ if is_formatted_number(text) && !is_plain_decimal(text) => {
            Err(format!("{text} is not a plain whole number; {QUOTE}"))
        }
        _ => Ok(setting::value(text)),
    }
}

/// Turns `900.0` into `900`. Three zeros stay, because `1.000` can be a thousand.
fn without_zero_fraction(text: &str) -> &str {
    [".0", ".00", ",0", ",00"].iter().find_map(|zeros| text.strip_suffix(zeros)).unwrap_or(text)
}

/// Whether `text` is a number that a spreadsheet has formatted, such as `1,900`, `1,900.00` or `1.9E+03`. Without this
/// check, such a setting would silently be stored as text.
fn is_formatted_number(text: &str) -> bool {
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let text = text.trim_start_matches('-').to_lowercase();
    let (number, exponent) = match text.split_once("e+").or(text.split_once("e-")) {
        Some((number, exponent)) => (number, Some(exponent)),
        None => (text.as_str(), None),
    };
    let parts: Vec<&str> = number.split(['.', ',']).collect();
    // Several dots alone make a version or an address.
    let is_formatted = parts.len() == 2 || number.contains(',') || exponent.is_some();
    is_formatted && parts.into_iter().chain(exponent).all(is_digits)
}

/// Whether a formatted number is a decimal such as `0.5`, which is stored as text. `1.500` is not, because its dot can
/// separate thousands.
fn is_plain_decimal(text: &str) -> bool {
    text.trim_start_matches('-').split_once('.').is_some_and(|(whole, fraction)| {
        whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit())
            && (fraction.len() != 3 || whole == "0")
    })
}

fn type_name(setting: &Setting) -> &'static str {
    match setting {
        Setting::Bool(_) => "a boolean",
        Setting::Int(_) => "a number",
        Setting::Text(_) => "text",
    }
}

fn checked<T>(text: &str, parsed: Result<T, impl std::fmt::Display>) -> Result<T, String> {
    parsed.map_err(|why| format!("{text:?} {why}"))
}

/// The items of a list. In a text cell, commas, semicolons and line breaks separate them.
fn items(cell: Cell, spaces_separate: bool) -> Vec<String> {
    let separates = |c: char| matches!(c, ',' | ';' | '\n') || spaces_separate && c.is_whitespace();
    let items: Vec<&str> = match &cell {
        Cell::Text(text) => text.split(separates).collect(),
        Cell::List(items) => items.iter().map(String::as_str).collect(),
        Cell::Typed(_) => Vec::new(),
    };
    let items = items.into_iter().map(trim).filter(|item| !item.is_empty());
    items.map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decimal_is_text_unless_it_can_be_a_formatted_whole_number() {
        for text in ["0.5", "-12.75", "0.125", "1.10"] {
            assert_eq!(setting_value(text), Ok(Setting::Text(text.to_owned())));
        }
        for text in ["1.500", "0,5", "1,900.50", "1.9E+03"] {
            assert!(setting_value(text).is_err(), "{text}");
        }
    }
}
