//! Prints results as tables, JSON, YAML or shell variables, all from the same values.

pub mod checklist;
pub mod env;
mod escape;
pub(crate) mod format;
mod humanize;
pub(crate) mod junit;
pub(crate) mod meter;
pub mod moving;
pub mod operation;
pub mod page;

use reeve_client::v1;
use serde::Serialize;
use serde_json::Value;

use crate::failure::Failure;

pub use escape::{printable, printable_lines, printable_with_colours};
pub use humanize::{ago_ms, bytes, plain, rough, step_label, time, to_the_second, took};
pub use page::{Page, PageOptions, col, cut, pairs, spare, table, wide, wrap};

/// A result as JSON. Text, YAML and shell variables are made from that, so their writers are compiled only once.
pub trait ToJson {
    fn to_json(&self) -> Value;
}

impl<T: Serialize> ToJson for T {
    fn to_json(&self) -> Value {
        // Our own structs of text and numbers: there is nothing in them that JSON could refuse.
        serde_json::to_value(self).unwrap_or_default()
    }
}

/// A result.
pub trait Show: ToJson {
    /// What people read.
    fn page(&self) -> Page;

    /// The same as a file shows it, without a line end.
    fn table(&self) -> String {
        self.page().plain()
    }

    fn json(&self) -> String {
        format!("{:#}", self.to_json())
    }

    /// One object a line: the elements of a list, and of anything else itself.
    fn lines(&self) -> Vec<String> {
        vec![self.to_json().to_string()]
    }

    /// The document that `json` is.
    fn yaml(&self) -> Result<String, Failure> {
        yaml(&self.to_json())
    }

    /// What a script calls each thing by. Only verbs that list have names, and only they are let in with `-o name`.
    fn names(&self) -> Vec<String> {
        Vec::new()
    }
}

fn yaml(document: &Value) -> Result<String, Failure> {
    let text = serde_saphyr::to_string(document);
    let text =
        text.map_err(|error| Failure::error("the result cannot be written as YAML", error.to_string()))?;
    Ok(text.trim_end().to_owned())
}

/// Each as JSON in a line of its own.
pub fn lines<T: Serialize>(all: &[T]) -> Vec<String> {
    all.iter().map(|one| one.to_json().to_string()).collect()
}

/// How fresh an answer is.
#[derive(Clone, Debug, Serialize)]
pub struct Freshness {
    pub revision: u64,
    pub staleness_ms: Option<u64>,
    pub stale: bool,
    pub node_id: u64,
}

impl Freshness {
    pub fn of(freshness: Option<v1::Freshness>) -> Freshness {
        let freshness = freshness.unwrap_or_default();
        Freshness {
            revision: freshness.revision,
            staleness_ms: freshness.staleness.map(ago_ms),
            stale: freshness.stale,
            node_id: freshness.node_id,
        }
    }
}
