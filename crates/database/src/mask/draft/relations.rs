//! Uses a schema's keys to guess three things:
//! - which table has one row per person, such as `patients`;
//! - which tables are code tables, that is, lookup tables of codes or statuses;
//! - for every other table, which column links a row to a person.

use std::collections::{BTreeMap, BTreeSet};

use super::names::Name;
use crate::mask::schema::{Attribute, Schema, UniqueKey};
use crate::mask::types::{Kind, Type};

/// A table and one of its columns.
type Place<'a> = (&'a str, &'a str);

/// A column that refers to a row of a table.
#[derive(Clone, Copy)]
struct Link<'a> {
    from: &'a Attribute,
    to: Place<'a>,
    /// True if a foreign key declares the link, and false if the link was guessed from the column's name.
    is_declared: bool,
}

/// The `by` column of a table's shift and noise rules. Its value determines how far a row's dates and numbers are
/// shifted.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub(super) column: &'a str,
    pub(super) is_person: bool,
    /// The reason why the user should review this choice of column.
    pub(super) doubt: Option<&'static str>,
}

pub(super) struct Relations<'a> {
    schema: &'a Schema,
    /// Every table has an entry in this map and in `links`.
    unique_keys: BTreeMap<&'a str, Vec<&'a UniqueKey>>,
    links: BTreeMap<&'a str, Vec<Link<'a>>>,
    /// The columns on both sides of each foreign key.
    joined: BTreeSet<Place<'a>>,
    pub(super) person: Option<Place<'a>>,
    /// The table of people, and the tables that refer to it directly or indirectly.
    of_person: BTreeSet<&'a str>,
    /// The tables that seem to hold no personal data, and that refer only to other such tables.
    pub(super) impersonal: BTreeSet<&'a str>,
    pub(super) code_tables: BTreeSet<&'a str>,
}

impl<'a> Relations<'a> {
    pub(super) fn new(schema: &'a Schema) -> Relations<'a> {
        let tables = || schema.tables.keys().map(String::as_str);
        let mut found = Relations {
            schema,
            unique_keys: tables().map(|table| (table, Vec::new())).collect(),
            links: tables().map(|table| (table, Vec::new())).collect(),
            joined: BTreeSet::new(),
            person: None,
            of_person: BTreeSet::new(),
            impersonal: BTreeSet::new(),
            code_tables: BTreeSet::new(),
        };
        for key in &schema.unique_keys {
            found.unique_keys.entry(&key.table).or_default().push(key);
        }
        found.add_declared_links();
        found.add_links_by_name();
        found.person = found.find_person();
        found.of_person = found.with_referrers(found.person.iter().map(|(table, _)| *table).collect());
        found.impersonal = found.find_impersonal();
        found.code_tables = found.find_code_tables();
        found
    }

    pub(super) fn is_joined(&self, table: &str, column: &str) -> bool {
        self.joined.contains(&(table, column))
    }

    /// The unique keys that include `column` itself, or a column that is generated from it.
    pub(super) fn keys_with(&self, table: &str, column: &String) -> Vec<&'a UniqueKey> {
        let has =
            |key: &&UniqueKey| key.columns.contains(column) || self.schema.sources_of(key).contains(&column);
        self.unique_keys[table].iter().copied().filter(has).collect()
    }

    /// Whether a column is the key of a code table, or refers to such a key. The result is the same on both sides of a
    /// foreign key.
    pub(super) fn is_code_key(&self, table: &'a str, column: &'a str) -> bool {
        let (mut place, mut seen) = ((table, column), BTreeSet::new());
        while seen.insert(place)
            && let Some(link) = self.links[place.0].iter().find(|link| link.from.column.name == place.1)
        {
            place = link.to;
        }
        let (table, column) = place;
        self.code_tables.contains(table)
            && (self.is_joined(table, column) || self.row_key(table) == Some(column))
    }

    pub(super) fn subject(&self, table: &'a str) -> Option<Subject<'a>> {
        if let Some((_, column)) = self.person.filter(|(person, _)| *person == table) {
            return Some(Subject { column, is_person: true, doubt: None });
        }
        let mut links = self.links[table].clone();
        links.sort_by_key(|link| (!link.from.not_null, !link.is_declared));
        let mut direct = links.iter().filter(|link| Some(link.to) == self.person);
        if let Some(link) = direct.next() {
            let doubt = match (direct.next(), link.is_declared, link.from.not_null) {
                (Some(_), ..) => {
                    Some("several columns refer to a person, and only one of them decides the shift")
                }
                (_, false, _) => Some("no foreign key confirms that its `by` column refers to the person"),
                (_, _, false) => Some("rows without a person are all shifted by the same amount"),
                _ => None,
            };
            return Some(Subject { column: &link.from.column.name, is_person: true, doubt });
        }
        // No column refers to a person directly, so derive the offset from a parent row's key or from the row's own
        // key. Avoid a single offset for the entire table, because one known date would then reveal all the other
        // dates.
        let is_towards_person = |link: &&Link| link.from.not_null && self.of_person.contains(link.to.0);
        let parent = links.iter().find(is_towards_person).map(|link| link.from);
        let mut ids = self.schema.tables[table].stored();
        let name = |attribute: &'a Attribute| attribute.column.name.as_str();
        let column = parent.map(name).or(self.row_key(table));
        let column = column.or_else(|| ids.find(|id| Name::new(&id.column.name).is_id()).map(name))?;
        Some(Subject {
            column,
            is_person: false,
            doubt: Some("it is shifted independently of a person's other dates"),
        })
    }

    /// The column that identifies a row, preferably an id.
    fn row_key(&self, table: &str) -> Option<&'a str> {
        let single = self.unique_keys[table].iter().filter(|key| key.columns.len() == 1);
        let columns = single.filter_map(|key| self.schema.attribute(table, &key.columns[0]));
        let usable = columns.filter(|key| key.not_null && !key.is_generated && kind(key) != Kind::Date);
        let best = usable.min_by_key(|key| (!Name::new(&key.column.name).is_id(), key.column.name.len()));
        best.map(|key| key.column.name.as_str())
    }

    fn add_declared_links(&mut self) {
        let schema = self.schema;
        for key in &schema.foreign_keys {
            for (own, other) in &key.columns {
                let to = (key.parent.as_str(), other.as_str());
                self.joined.extend([(key.table.as_str(), own.as_str()), to]);
                let link = schema.attribute(&key.table, own).filter(|from| !from.is_generated);
                let link = link.map(|from| Link { from, to, is_declared: true });
                self.links.entry(&key.table).or_default().extend(link);
            }
        }
    }

    /// Guesses links from column names, because many applications declare only some of their foreign keys. For
    /// example, `patient_id` probably refers to `patients`.
    fn add_links_by_name(&mut self) {
        let schema = self.schema;
        let mut targets: BTreeMap<String, Vec<Place>> = BTreeMap::new();
        for (name, table) in &schema.tables {
            let Some(key) = self.row_key(name).filter(|key| Name::new(key).is_id()) else {
                continue;
            };
            for singular in Name::new(&table.name).singulars() {
                targets.entry(singular + "id").or_default().push((name, key));
            }
        }
        for (name, table) in &schema.tables {
            for from in table.stored() {
                let column = from.column.name.as_str();
                let places = Name::new(column).endings().find_map(|ending| targets.get(&ending));
                let to = places.and_then(|places| {
                    let is_near = |place: &&Place| schema.tables[place.0].schema == table.schema;
                    places.iter().find(is_near).or(places.first()).copied()
                });
                let fits = |to: &Place| {
                    *to != (name.as_str(), column)
                        && !self.is_joined(name, column)
                        && schema.attribute(to.0, to.1).map(kind) == Some(kind(from))
                };
                let link = to.filter(fits).map(|to| Link { from, to, is_declared: false });
                self.links.entry(name).or_default().extend(link);
            }
        }
    }

    /// Guesses the table of people and its key column. A candidate key scores points whenever a table with date
    /// columns refers to that key. Candidates rank higher if their table's name or columns suggest people.
    fn find_person(&self) -> Option<Place<'a>> {
        let mut scores: BTreeMap<Place, usize> = BTreeMap::new();
        for (table, links) in &self.links {
            let has_dates = self.schema.tables[*table].stored().any(|column| kind(column) == Kind::Date);
            for link in links.iter().filter(|link| link.to.0 != *table) {
                // A row usually belongs to one person. If a row has several links to the same table, that table
                // probably lists codes or places rather than people.
                let is_only = links.iter().filter(|other| other.to == link.to).count() == 1;
                let weight = usize::from(has_dates && is_only) * if link.from.not_null { 3 } else { 1 };
                *scores.entry(link.to).or_default() += weight;
            }
        }
        for table in self.links.keys() {
            if let Some(key) = self.row_key(table).filter(|_| self.describes_people(table)) {
                scores.entry((table, key)).or_default();
            }
        }
        // Skip a column that itself refers to another table, such as the tenant's id in a composite key. Such a
        // column does not identify a person, unless it is also the key of its row.
        let is_own = |(table, column): &Place| {
            let refers = |link: &Link| link.from.column.name == *column && link.is_declared;
            self.row_key(table) == Some(*column) || !self.links[table].iter().any(refers)
        };
        let candidates = scores.into_iter().filter(|(place, _)| is_own(place));
        let ranked = candidates.map(|(place, score)| {
            let name = Name::new(&self.schema.tables[place.0].name);
            let is_named = name.names_people();
            let signs = 2 * usize::from(self.describes_people(place.0)) + usize::from(is_named);
            let is_person = signs > 0 && score > 0;
            // Rank a table of staff lower. A few staff members account for many rows, so those rows would share a few
            // date offsets, which would hide little.
            let rank = usize::from(is_person) + usize::from(is_person && !name.names_staff());
            ((rank, score * (1 + signs), signs), place)
        });
        let best = ranked.max().filter(|((_, score, signs), _)| score + signs > 0);
        best.map(|(_, place)| place)
    }

    fn describes_people(&self, table: &str) -> bool {
        self.names(table).any(|name| name.describes_a_person())
    }

    fn find_impersonal(&self) -> BTreeSet<&'a str> {
        let is_personal = |table: &&str| {
            let name = Name::new(&self.schema.tables[*table].name);
            name.names_people()
                || name.names_identifiers()
                || self.names(table).any(|name| name.is_personal())
        };
        let tables = || self.links.keys().copied();
        let personal = tables().filter(is_personal).chain(self.of_person.iter().copied());
        let personal = self.with_referrers(personal.collect());
        tables().filter(|table| !personal.contains(table)).collect()
    }

    /// Finds the code tables. A code table has no personal data, looks like a list of codes, and is referenced by a
    /// column. Any table that a code table refers to is a code table too.
    fn find_code_tables(&self) -> BTreeSet<&'a str> {
        let referenced: BTreeSet<&str> = self.links.values().flatten().map(|link| link.to.0).collect();
        let lists_codes = |table: &&str| {
            Name::new(&self.schema.tables[*table].name).names_codes()
                || self.names(table).any(|name| name.ends_with(&["code"]))
        };
        let candidates = self.impersonal.intersection(&referenced).copied();
        let (mut open, mut found): (Vec<_>, _) = (candidates.filter(lists_codes).collect(), BTreeSet::new());
        while let Some(table) = open.pop() {
            if found.insert(table) {
                open.extend(self.links[table].iter().map(|link| link.to.0));
            }
        }
        found
    }

    /// Extends `tables` with every table that refers to one of them, directly or indirectly.
    fn with_referrers(&self, mut tables: BTreeSet<&'a str>) -> BTreeSet<&'a str> {
        let mut referrers: BTreeMap<&str, Vec<&'a str>> = BTreeMap::new();
        for (table, links) in &self.links {
            for link in links {
                referrers.entry(link.to.0).or_default().push(table);
            }
        }
        let mut open = Vec::from_iter(tables.iter().copied());
        while let Some(table) = open.pop() {
            let found = referrers.remove(table).unwrap_or_default();
            open.extend(found.into_iter().filter(|referrer| tables.insert(referrer)));
        }
        tables
    }

    fn names(&self, table: &str) -> impl Iterator<Item = Name> {
        let columns = self.schema.tables[table].columns.iter();
        columns.map(|attribute| Name::new(&attribute.column.name))
    }
}

fn kind(attribute: &Attribute) -> Kind {
    Type::parse(&attribute.column.type_name).kind
}
