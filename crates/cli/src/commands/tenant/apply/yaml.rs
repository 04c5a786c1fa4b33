//! Reads a tenant list from YAML: a list of tenants, on its own or under the key `tenants`.
//!
//! Each value is read as the type of its column, so that the region `no` and the slug `007` stay text.

use std::collections::BTreeMap;
use std::fmt;

use reeve_domain::tenant::Setting;
use serde::de::value::SeqAccessDeserializer;
use serde::de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_saphyr::Spanned;

use super::Problems;
use super::column::{Cell, Column, Position, Row};

pub(super) fn rows(text: &str, problems: &mut Problems) -> Result<Vec<Row>, String> {
    let options = serde_saphyr::options! {
        strict_booleans: true,
        with_snippet: false,
        // Allow many aliases per anchor, because every tenant may merge the same defaults.
        budget: serde_saphyr::budget! { enforce_alias_anchor_ratio: false, max_nodes: 1_000_000, },
    };
    let Document(tenants) = serde_saphyr::from_str_with_options(text, options)
        .map_err(|error| error.render_with_formatter(&serde_saphyr::UserMessageFormatter))?;
    let row = |tenant: Spanned<Tenant>| {
        let position = Position::Line(tenant.referenced.line());
        for problem in tenant.value.problems {
            problems.add(position, problem);
        }
        let cells = tenant.value.cells;
        Row { position, cells }
    };
    Ok(tenants.into_iter().map(row).collect())
}

#[derive(Default)]
struct Document(Vec<Spanned<Tenant>>);

impl<'de> Deserialize<'de> for Document {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Document, D::Error> {
        from.deserialize_any(Document::default())
    }
}

impl<'de> Visitor<'de> for Document {
    type Value = Document;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of tenants")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Document, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(list)).map(Document)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Document, A::Error> {
        while let Some(key) = map.next_key::<String>()? {
            if key.eq_ignore_ascii_case("tenants") {
                self.0.extend(map.next_value::<Vec<_>>()?);
            } else if key.starts_with("x-") {
                map.next_value::<IgnoredAny>()?;
            } else {
                let why =
                    format!("unknown key {key:?}; the top level must be a list, or have the key `tenants`");
                return Err(A::Error::custom(why));
            }
        }
        Ok(self)
    }
}

#[derive(Default)]
struct Tenant {
    cells: Vec<(Column, Cell)>,
    problems: Vec<String>,
}

impl Tenant {
    fn add_text(&mut self, column: Column, text: Option<String>) {
        let cell = text.as_deref().and_then(Cell::text);
        self.cells.extend(cell.map(|cell| (column, cell)));
    }

    fn add_setting(&mut self, name: String, value: Value) {
        let setting = match (value.as_i64(), value) {
            (Some(number), _) => Setting::Int(number),
            (_, Value::Null) => return,
            (_, Value::Bool(value)) => Setting::Bool(value),
            (_, Value::String(text)) => Setting::Text(text),
            _ => {
                let why = "must be true, false, a whole number or text; put quotes around it to make it text";
                return self.problems.push(format!("setting {name:?} {why}"));
            }
        };
        self.cells.push((Column::Setting(name), Cell::Typed(setting)));
    }
}

impl<'de> Deserialize<'de> for Tenant {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Tenant, D::Error> {
        from.deserialize_map(Tenant::default())
    }
}

impl<'de> Visitor<'de> for Tenant {
    type Value = Tenant;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a tenant, such as `slug: cho-ray`")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Tenant, A::Error> {
        let mut seen = Vec::new();
        while let Some(key) = map.next_key::<String>()? {
            let column = Column::parse(&key).unwrap_or_else(|why| {
                self.problems.push(why);
                Column::Ignored
            });
            if !column.is_skipped() && seen.contains(&column) {
                self.problems.push(format!("{} is given twice", column.name()));
            }
            seen.push(column.clone());
            match column {
                Column::Ignored => {
                    map.next_value::<IgnoredAny>()?;
                }
                Column::Unknown(_) => {
                    map.next_value::<IgnoredAny>()?;
                    self.cells.push((column, Cell::List(Vec::new())));
                }
                Column::Claims(_) | Column::AllowedRegions | Column::Allowlist => {
                    let cell = map.next_value::<Option<TextOrList>>()?.and_then(|value| value.0);
                    self.cells.extend(cell.map(|cell| (column, cell)));
                }
                Column::Labels => {
                    let labels: Option<BTreeMap<String, Option<String>>> = map.next_value()?;
                    for (name, value) in labels.into_iter().flatten() {
                        self.add_text(Column::Label(name), value);
                    }
                }
                Column::Settings => {
                    let settings: Option<BTreeMap<String, Value>> = map.next_value()?;
                    for (name, value) in settings.into_iter().flatten() {
                        self.add_setting(name, value);
                    }
                }
                Column::Setting(name) => self.add_setting(name, map.next_value()?),
                column => self.add_text(column, map.next_value()?),
            }
        }
        Ok(self)
    }
}

struct TextOrList(Option<Cell>);

impl<'de> Deserialize<'de> for TextOrList {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<TextOrList, D::Error> {
        from.deserialize_any(TextOrList(None))
    }
}

impl<'de> Visitor<'de> for TextOrList {
    type Value = TextOrList;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("text or a list of texts")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<TextOrList, E> {
        Ok(TextOrList(Cell::text(text)))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<TextOrList, A::Error> {
        let items = Vec::deserialize(SeqAccessDeserializer::new(list))?;
        Ok(TextOrList(Some(Cell::List(items))))
    }
}
