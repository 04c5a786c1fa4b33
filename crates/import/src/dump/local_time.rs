//! Finds the defaults in a dump whose values depend on the session's time zone.

use super::script::Words;
use super::toc::Entry;
use super::{Dump, history_names};

const LOCAL_TYPES: [&str; 3] = ["timestamp", "date", "time"];
/// The functions that read the clock. PostgreSQL 9.6 prints `CURRENT_DATE` as a cast of the string `now`.
const CLOCKS: [&str; 9] = [
    "now",
    "current_timestamp",
    "current_date",
    "current_time",
    "localtimestamp",
    "localtime",
    "clock_timestamp",
    "statement_timestamp",
    "transaction_timestamp",
];

impl Dump {
    /// The tables and domains that store the current time by default, in a type without a time zone. Reeve's own tables
    /// and the migration history are left out.
    pub fn local_time_defaults(&self, history_table: &str) -> Vec<String> {
        let histories = history_names(history_table);
        let is_of_application = |entry: &&Entry| {
            ["TABLE", "DOMAIN"].contains(&entry.kind.as_str())
                && !entry.schema.starts_with("_reeve")
                && !histories.contains(&entry.name.as_str())
        };
        let entries = self.entries.iter().filter(is_of_application);
        entries.filter(|entry| has_local_time_default(&entry.definition)).map(Entry::qualified_name).collect()
    }
}

fn has_local_time_default(definition: &str) -> bool {
    let (tokens, mut depth) = (Words::of(definition, true).0, 0);
    let mut columns = tokens.split(|token| {
        depth += i32::from(token.is("(")) - i32::from(token.is(")"));
        depth <= 1 && token.is(",")
    });
    columns.any(|column| {
        let Some(at) = column.iter().position(|token| token.is("default")) else {
            return false;
        };
        let (declared, default) = (Words(column[..at].to_vec()), Words(column[at..].to_vec()));
        let values: Vec<String> = (0..default.0.len()).map(|at| default.value(at)).collect();
        (0..at).any(|at| LOCAL_TYPES.contains(&declared.value(at).as_str()))
            && !(declared.has("with time zone") || declared.has("timestamptz"))
            && values.iter().any(|value| CLOCKS.contains(&value.as_str()))
            && !(default.has("at time zone") || values.iter().any(|value| value == "timezone"))
    })
}
