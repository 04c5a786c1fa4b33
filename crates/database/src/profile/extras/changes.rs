//! Describes how a restore in place changes what a tenant's database publishes.

use reeve_domain::consequence::some_names;
use reeve_domain::tenant::profile::extras::{Publication, PublishedTable};

/// The differences between the publications of the live database and those of the restored one.
#[derive(Debug, Default)]
pub struct PublicationChanges {
    /// A publication is dropped, or publishes more. The operator must accept these.
    pub obstacles: Vec<String>,
    /// A publication publishes less.
    pub warnings: Vec<String>,
}

impl PublicationChanges {
    pub fn between(live: &[Publication], restored: &[Publication]) -> PublicationChanges {
        let mut changes = PublicationChanges::default();
        let line = |one: &Publication, what: &str| {
            format!("the publication {} {what}", one.name).replace(char::is_control, "?")
        };
        for before in live.iter().filter(|before| restored.iter().all(|one| one.name != before.name)) {
            changes.obstacles.push(line(before, "would be dropped"));
        }
        let nothing = Publication::default();
        for after in restored {
            let before = live.iter().find(|one| one.name == after.name).unwrap_or(&nothing);
            let (more, less) = (excess(after, before), excess(before, after));
            if !more.is_empty() {
                changes.obstacles.push(line(after, &format!("would publish more of {}", some_names(more))));
            }
            if !less.is_empty() {
                changes.warnings.push(line(after, &format!("publishes less of {}", some_names(less))));
            }
        }
        changes
    }
}

/// The schemas and tables of which `one` may publish a row, a column or a change that `other` does not.
fn excess(one: &Publication, other: &Publication) -> Vec<String> {
    let has_wider_options = one.actions.split(", ").any(|action| !other.actions.contains(action))
        || one.has_generated_columns == Some(true) && other.has_generated_columns != Some(true)
        // This option decides whose row filter applies to a partition.
        || one.is_via_root != other.is_via_root;
    let is_new = |is_in_other: bool| has_wider_options || !(is_in_other || other.has_all_tables);
    let mut found = Vec::new();
    if one.has_all_tables && is_new(false) {
        found.push("all tables".to_owned());
    }
    for schema in &one.schemas {
        if is_new(other.schemas.contains(schema)) {
            found.push(format!("the schema {schema}"));
        }
    }
    for (table, entry) in &one.tables {
        let is_in_schema = other.schemas.iter().any(|schema| table.starts_with(&format!("{schema}.")));
        if is_new(is_in_schema || other.tables.get(table).is_some_and(|wide| covers(wide, entry))) {
            found.push(table.clone());
        }
    }
    found
}

fn covers(wide: &PublishedTable, narrow: &PublishedTable) -> bool {
    let has_columns = match (&wide.columns, &narrow.columns) {
        (Some(all), Some(some)) => some.is_subset(all),
        (all, _) => all.is_none(),
    };
    has_columns && (wide.filter.is_none() || wide.filter == narrow.filter)
}
