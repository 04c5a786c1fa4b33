//! Runs `reeve-registry snapshot …` and parses its JSON output.

use std::ffi::OsStr;
use std::process::Command;

use serde::Serialize;
use serde_json::{Map, Value};

use crate::failure::Failure;
use crate::output::{Page, Show, bytes, pairs};

/// A JSON object that `reeve-registry` printed.
#[derive(Serialize)]
#[serde(transparent)]
pub(super) struct JsonOutput(pub(super) Map<String, Value>);

/// Runs `reeve-registry snapshot` with these arguments. If the command fails, the error message begins with `what`.
pub(super) fn ask<A: AsRef<OsStr>>(args: &[A], what: impl Into<String>) -> Result<JsonOutput, Failure> {
    let what = what.into();
    let program = reeve_local::registry_program()?;
    let ran = Command::new(&program).arg("snapshot").args(args).output();
    let ran = ran.map_err(|error| Failure::error(&what, format!("{}: {error}", program.display())))?;
    if !ran.status.success() {
        let stderr = String::from_utf8_lossy(&ran.stderr);
        return Err(Failure::error(what, stderr.trim().trim_start_matches("Error: ")));
    }
    let object = serde_json::from_slice::<Map<String, Value>>(&ran.stdout);
    let garbled =
        |error| Failure::error(what, format!("{} printed unexpected output: {error}", program.display()));
    object.map(JsonOutput).map_err(garbled)
}

impl JsonOutput {
    pub(super) fn text(&self, key: &str) -> String {
        match self.0.get(key) {
            Some(Value::String(text)) => text.clone(),
            Some(Value::Null) | None => String::new(),
            Some(other) => other.to_string(),
        }
    }

    pub(super) fn number(&self, key: &str) -> u64 {
        self.0.get(key).and_then(Value::as_u64).unwrap_or_default()
    }

    /// The value of `key` with a prefix and a suffix. Empty if the value is missing.
    pub(super) fn part(&self, before: &str, key: &str, behind: &str) -> String {
        match self.text(key) {
            text if text.is_empty() => text,
            text => format!("{before}{text}{behind}"),
        }
    }

    /// The nested object at `key`.
    pub(super) fn below(&self, key: &str) -> Option<JsonOutput> {
        self.0.get(key)?.as_object().cloned().map(JsonOutput)
    }

    /// Formats the value of `key`, a time in Unix milliseconds.
    pub(super) fn time(&self, key: &str) -> String {
        let millis = i64::try_from(self.number(key)).unwrap_or(i64::MAX);
        jiff::Timestamp::from_millisecond(millis).map_or_else(|_| String::new(), |at| at.to_string())
    }
}

impl Show for JsonOutput {
    fn page(&self) -> Page {
        let inside = self.below("inside");
        let inside = inside.as_ref().unwrap_or(self);
        pairs([
            ("cluster", one_of(inside, "cluster", "cluster_id")),
            ("revision", inside.text("revision")),
            ("saved", inside.time("saved_ms")),
            ("tenants", inside.text("tenants")),
            ("records", inside.text("records")),
            ("audit shards", inside.text("shards")),
            ("written by", one_of(inside, "program", "node")),
            ("state hash", inside.text("state_hash")),
            ("size", bytes(self.number("bytes"))),
            ("blocks", self.text("blocks")),
            ("root key", self.text("root_key")),
            ("sha256", self.text("sha256")),
        ])
    }
}

fn one_of(output: &JsonOutput, name: &str, id: &str) -> String {
    let (name, id) = (output.text(name), output.text(id));
    match (name.is_empty(), id.is_empty()) {
        (true, _) => id,
        (false, true) => name,
        (false, false) => format!("{name} ({id})"),
    }
}
