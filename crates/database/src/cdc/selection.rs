//! Selects the tables of a stream, and finds their masking rules.

use std::collections::{BTreeSet, HashSet};

use reeve_proto::v1::StreamRules;

use super::table::{Column, SchemaChange, Table};
use crate::error::Error;
use crate::mask::{self, Masker, TableMasker};

/// The maximum number of tables that an error or status message lists by name.
const NAMED_MAX: usize = 5;

/// Which tables a stream sends, and how it masks them.
#[derive(Default)]
pub struct Selection {
    /// The selected tables, as `schema.table`. An empty set selects all tables.
    names: BTreeSet<String>,
    masker: Option<Masker>,
}

impl Selection {
    pub fn new(rules: &StreamRules, mask_key: &[u8]) -> Result<Selection, Error> {
        let masker = rules.mask.as_ref().map(|mask| Masker::new(mask, mask_key));
        Ok(Selection { names: rules.tables.iter().cloned().collect(), masker: masker.transpose()? })
    }

    /// Selects these tables, without masking. An empty list selects all tables.
    pub fn of_names(names: &[String]) -> Selection {
        Selection { names: names.iter().cloned().collect(), masker: None }
    }

    /// Whether the table is selected and its rows can be streamed.
    pub fn sends(&self, table: &Table) -> bool {
        table.problem.is_none() && self.includes(table)
    }

    pub(super) fn is_masked(&self) -> bool {
        self.masker.is_some()
    }

    /// Whether the table is selected. A table can be selected even if its rows cannot be streamed. The consumer then
    /// receives only the table's description.
    pub fn includes(&self, table: &Table) -> bool {
        let root = table.root();
        let without_columns = |masker: &Masker| masker.table(&root.schema, &root.table, &[]).ok();
        let masker = || self.masker.as_ref().and_then(without_columns);
        (self.names.is_empty() || table.names().any(|name| self.names.contains(&name)))
            && !masker().is_some_and(|masker| masker.is_left_empty())
    }

    /// Whether `earlier`, the selection before an edit, also included this table and masked it in the same way.
    pub fn continues(&self, earlier: &Selection, table: &Table) -> bool {
        earlier.includes(table)
            && match (&self.masker, &earlier.masker) {
                (Some(own), Some(earlier)) => own.agrees_with(earlier, &table.root().to_string()),
                (own, earlier) => own.is_none() && earlier.is_none(),
            }
    }

    pub fn masker(&self, table: &Table) -> Result<Option<TableMasker>, Error> {
        let Some(masker) = &self.masker else {
            return Ok(None);
        };
        let column =
            |column: &Column| mask::Column { name: column.name.clone(), type_name: column.type_name.clone() };
        let (root, columns): (_, Vec<_>) = (table.root(), table.columns.iter().map(column).collect());
        let unfit = |why: String| {
            let why = format!("the masking rules do not fit: {why}; pass corrected rules with --mask");
            Error::permanent("MASK_RULES", why)
        };
        let (own, parent) = (table.name.to_string(), root.to_string());
        let is_exposed =
            |column: &&mask::Column| masker.shows_more((&own, &column.name), (&parent, &column.name));
        if let Some(mask::Column { name, .. }) = columns.iter().find(is_exposed) {
            return Err(unfit(format!(
                "{own} is a partition, and the rule for {parent}.{name} would show what the partition's rule hides"
            )));
        }
        let masker = masker.table(&root.schema, &root.table, &columns);
        let masker = masker.map_err(|problems| unfit(problems.to_string()))?;
        // A delete event has only the key's values, so a key column's mask must not depend on a column outside the key.
        let is_key = |position: usize| table.key.contains(&columns[position].name);
        let needs_more = |position: &usize| masker.subject_of(*position).is_some_and(|by| !is_key(by));
        match (0..columns.len()).filter(|position| is_key(*position)).find(needs_more) {
            Some(position) => Err(unfit(format!(
                "{root}.{} is a key column, but its masking rule depends on a column outside the key",
                columns[position].name
            ))),
            None => Ok(Some(masker)),
        }
    }

    /// Fails if a rename would unmask a column. Masking rules match by name, so a renamed column gets the rule for its
    /// new name. That rule must not reveal more than the rule for any of the column's former names.
    pub(super) fn check_new_names(&self, change: &SchemaChange) -> Result<(), Error> {
        let (Some(masker), Some(before), Some(after)) = (&self.masker, &change.before, &change.after) else {
            return Ok(());
        };
        let (old_table, new_table) = (before.root().to_string(), after.root().to_string());
        // If the change adds the table to the stream, check every column, not only the renamed ones.
        let was_sent = self.includes(before);
        for new in after.columns.iter().filter(|_| self.includes(after)) {
            let old = before.columns.iter().find(|old| old.number == new.number);
            let last = old.map(|old| (old_table.as_str(), old.name.as_str()));
            let name = (new_table.as_str(), new.name.as_str());
            if was_sent && last == Some(name) {
                continue;
            }
            let former = change.former_names.iter().filter(|(number, ..)| *number == new.number);
            let mut names = former.map(|(_, table, column)| (table.as_str(), column.as_str())).chain(last);
            if let Some((table, column)) = names.find(|former| masker.shows_more(*former, name)) {
                let why = format!(
                    "a migration turned {table}.{column} into {new_table}.{}, whose masking rule would show its values; \
                     give both names the same rule with --mask, or accept the new rule with `reeve cdc resnapshot`",
                    new.name
                );
                return Err(Error::permanent("MASK_RULES", why));
            }
        }
        Ok(())
    }

    /// The selected names that match none of `tables`.
    pub fn missing<'t>(&self, tables: impl Iterator<Item = &'t Table>) -> Vec<&str> {
        if self.names.is_empty() {
            return Vec::new();
        }
        let known: HashSet<String> = tables.flat_map(Table::names).collect();
        let missing = self.names.iter().filter(|name| !known.contains(*name));
        missing.map(String::as_str).collect()
    }

    /// Lists the first few selected tables that cannot be streamed, each with the reason.
    pub fn not_streamed<'t>(&self, tables: impl Iterator<Item = &'t Table> + Clone) -> Option<String> {
        first_few(self.problems(tables).into_iter())
    }

    /// Checks that the stream can send every requested table. When a stream is edited, `current` is its selection
    /// before the edit, and problems that already exist in `current` are ignored.
    pub fn check(&self, tables: &[Table], current: Option<&Selection>) -> Result<(), Error> {
        let known = current.map(|current| current.problems(tables.iter()));
        let mut problems = self.problems(tables.iter());
        problems.retain(|problem| known.as_ref().is_none_or(|known| !known.contains(problem)));
        let Some(problems) = first_few(problems.into_iter()) else {
            let mut sent = tables.iter().filter(|table| self.sends(table));
            return sent.try_for_each(|table| self.masker(table).map(drop));
        };
        let why = format!(
            "cannot stream {problems}; a table must be logged and have a primary key or REPLICA IDENTITY FULL, and a \
             partitioned table needs a partition: alter it in a migration, or leave it out with --tables"
        );
        Err(Error::permanent("TABLES", why))
    }

    fn problems<'t>(&self, tables: impl Iterator<Item = &'t Table> + Clone) -> BTreeSet<String> {
        let missing = self.missing(tables.clone()).into_iter();
        let mut problems: BTreeSet<String> =
            missing.map(|name| format!("{name} (there is no such table)")).collect();
        for table in tables.filter(|table| table.problem.is_some() && self.includes(table)) {
            problems.extend(table.problem.iter().map(|why| format!("{} ({why})", table.name)));
        }
        problems
    }
}

/// Lists the first few items, and counts the rest. Returns `None` if there are no items.
pub(super) fn first_few(mut items: impl ExactSizeIterator<Item = String>) -> Option<String> {
    let mut named: Vec<String> = items.by_ref().take(NAMED_MAX).collect();
    if items.len() > 0 {
        named.push(format!("and {} more", items.len()));
    }
    (!named.is_empty()).then(|| named.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(numbers: std::ops::RangeInclusive<u32>) -> Selection {
        Selection { names: numbers.map(|number| format!("public.t{number}")).collect(), masker: None }
    }

    #[test]
    fn the_error_lists_only_the_first_few_new_problems() {
        let error = named(1..=7).check(&[], None).unwrap_err().to_string();
        assert!(error.contains("public.t5 (there is no such table), and 2 more;"), "{error}");
        let error = named(1..=7).check(&[], Some(&named(1..=6))).unwrap_err();
        assert!(error.to_string().starts_with("cannot stream public.t7 "), "{error}");
        assert_eq!(named(1..=2).check(&[], Some(&named(1..=6))), Ok(()));
    }
}
