//! Output of `reeve key ls`, and of the commands that change the keys.

use reeve_client::v1;
use serde::Serialize;

use crate::output::{Page, Show, col, lines, pairs, table, time, to_the_second};

#[derive(Serialize)]
pub(super) struct Keys {
    provider: String,
    recovery_key: Option<String>,
    /// Describes the key that an operator must keep for disaster recovery.
    keep_in_safe: String,
    generation: u64,
    rotate_every_seconds: Option<i64>,
    next_rotation_time: String,
    keys: Vec<Listed>,
    waiting_for: Vec<String>,
    key_files: Vec<String>,
    warnings: Vec<String>,
    provider_failures: Vec<String>,
}

#[derive(Serialize)]
struct Listed {
    id: String,
    kind: String,
    state: &'static str,
    create_time: String,
    retire_time: String,
    needed_by: Vec<String>,
}

impl From<v1::ListKeysResponse> for Keys {
    fn from(wire: v1::ListKeysResponse) -> Keys {
        let listed = |key: v1::RingKey| Listed {
            state: match (key.retire_time.is_some(), key.current, key.needed_by.is_empty()) {
                (true, ..) => "retired",
                (_, true, _) => "current",
                (_, _, true) => "unused",
                _ => "needed",
            },
            id: key.id,
            kind: key.kind,
            create_time: time(key.create_time),
            retire_time: time(key.retire_time),
            needed_by: key.needed_by,
        };
        Keys {
            keep_in_safe: match (wire.first_file, wire.recovery_key_id.as_str()) {
                (true, "") => "root.key".to_owned(),
                (true, id) => format!("root.key, or the recovery key {id}"),
                (false, id) => {
                    format!("the recovery key {id}; the original root.key decrypts only older backups")
                }
            },
            provider: wire.provider,
            recovery_key: Some(wire.recovery_key_id).filter(|id| !id.is_empty()),
            generation: wire.generation,
            rotate_every_seconds: wire.rotate_every.map(|every| every.seconds),
            next_rotation_time: time(wire.next_rotation_time),
            keys: wire.keys.into_iter().map(listed).collect(),
            waiting_for: wire.waiting_for,
            key_files: wire.key_files,
            warnings: wire.warnings,
            provider_failures: wire.provider_failures,
        }
    }
}

impl Show for Keys {
    fn lines(&self) -> Vec<String> {
        lines(&self.keys)
    }

    fn names(&self) -> Vec<String> {
        self.keys.iter().map(|key| key.id.clone()).collect()
    }

    fn page(&self) -> Page {
        let row = |key: &Listed| {
            vec![
                key.id.clone(),
                key.kind.clone(),
                key.state.to_owned(),
                to_the_second(&key.create_time),
                key.needed_by.join(", "),
            ]
        };
        let mut facts =
            vec![("provider", self.provider.clone()), ("keep in a safe", self.keep_in_safe.clone())];
        facts.extend(
            self.rotate_every_seconds.map(|_| ("next rotation", to_the_second(&self.next_rotation_time))),
        );
        facts.extend(self.waiting_for.iter().map(|what| ("waiting for", what.clone())));
        facts.extend(self.key_files.iter().map(|file| ("remove", file.clone())));
        facts.extend(self.warnings.iter().map(|warning| ("warning", warning.clone())));
        facts.extend(self.provider_failures.iter().map(|why| ("failure", why.clone())));
        let head = ["ID", "KIND", "STATE", "CREATED", "NEEDED BY"].map(col);
        table(head, self.keys.iter().map(row)).and(pairs(facts))
    }
}
