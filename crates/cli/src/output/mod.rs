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
pub use humanize::{
    aged_bytes, ago_ms, bytes, plain, rounded_duration, step_label, time, to_the_second, took,
};
pub use page::{Page, PageOptions, col, cut, pairs, spare, table, wide, wrap};
pub use reeve_cli_core::shell_word;

/// Converts a result to a JSON value. JSON text, YAML and shell variables are all written from that value. The code
/// for each format is therefore compiled only once, instead of once for each result type.
pub trait ToJson {
    fn to_json(&self) -> Value;
}

impl<T: Serialize> ToJson for T {
    fn to_json(&self) -> Value {
        // Serialization cannot fail for these structs of text and numbers.
        serde_json::to_value(self).unwrap_or_default()
    }
}

/// A command's result, which can be printed in every output format.
pub trait Show: ToJson {
    /// The human-readable output.
    fn page(&self) -> Page;

    /// The page as plain text, untruncated and without a final line break.
    fn table(&self) -> String {
        self.page().plain()
    }

    fn json(&self) -> String {
        format!("{:#}", self.to_json())
    }

    /// JSON Lines: one line per element of a list, or one line for any other result.
    fn lines(&self) -> Vec<String> {
        vec![self.to_json().to_string()]
    }

    /// The JSON document as YAML.
    fn yaml(&self) -> Result<String, Failure> {
        yaml(&self.to_json())
    }

    /// The identifiers that `-o name` prints. Only lists override this method, because only commands that print a list
    /// accept `-o name`.
    fn names(&self) -> Vec<String> {
        Vec::new()
    }
}

pub(crate) fn yaml(document: &Value) -> Result<String, Failure> {
    let text = serde_saphyr::to_string(document);
    let text =
        text.map_err(|error| Failure::error("the result cannot be written as YAML", error.to_string()))?;
    Ok(text.trim_end().to_owned())
}

/// Serializes each item as one line of JSON.
pub fn lines<T: Serialize>(all: &[T]) -> Vec<String> {
    all.iter().map(|one| one.to_json().to_string()).collect()
}

/// How current a response is.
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
