//! The canonical line format of an audit export. The registry's records in the audit store have the same format.
//!
//! ```text
//! {"shard":"fleet","sequence":1,"canonical":"…","leaf":"…","previous":"…","chain":"…"}     a record
//! {"head":{"shard":"fleet","sequence":1,"chain":"…"}}                                        a shard's end
//! ```
//! The parser accepts exactly one way of formatting each line, so that no byte of a file can change unnoticed.

use reeve_domain::audit::{Head, Record};
use serde::{Deserialize, Serialize};

/// A parsed line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Line {
    Record(Record),
    Head { shard: String, head: Head },
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum RawLine {
    Record(RecordLine),
    Head(HeadLine),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RecordLine {
    shard: String,
    sequence: u64,
    canonical: String,
    leaf: String,
    previous: String,
    chain: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct HeadLine {
    head: HeadFields,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct HeadFields {
    shard: String,
    sequence: u64,
    chain: String,
}

impl Line {
    /// Parses a line without its newline.
    pub fn parse(text: &str) -> Result<Line, String> {
        let written: RawLine = serde_json::from_str(text)
            .map_err(|_| "it is neither a record nor a shard's chain head".to_owned())?;
        let line = match written {
            RawLine::Record(line) => Line::Record(Record {
                shard: line.shard,
                sequence: line.sequence,
                canonical: hex::decode(&line.canonical).map_err(|e| format!("canonical: {e}"))?,
                leaf: hash("leaf", &line.leaf)?,
                previous: hash("previous", &line.previous)?,
                chain: hash("chain", &line.chain)?,
            }),
            RawLine::Head(HeadLine { head }) => Line::Head {
                head: Head { sequence: head.sequence, chain: hash("chain", &head.chain)? },
                shard: head.shard,
            },
        };
        if line.write() != text {
            return Err(
                "its formatting differs from what `reeve audit export` writes, so it was edited".to_owned()
            );
        }
        Ok(line)
    }

    /// Formats the line without a newline.
    pub fn write(&self) -> String {
        let written = match self {
            Line::Record(record) => RawLine::Record(RecordLine {
                shard: record.shard.clone(),
                sequence: record.sequence,
                canonical: hex::encode(&record.canonical),
                leaf: hex::encode(record.leaf),
                previous: hex::encode(record.previous),
                chain: hex::encode(record.chain),
            }),
            Line::Head { shard, head } => RawLine::Head(HeadLine {
                head: HeadFields {
                    shard: shard.clone(),
                    sequence: head.sequence,
                    chain: hex::encode(head.chain),
                },
            }),
        };
        // Serializing strings and numbers cannot fail.
        serde_json::to_string(&written).unwrap_or_default()
    }
}

fn hash(field: &str, text: &str) -> Result<[u8; 32], String> {
    let mut hash = [0; 32];
    hex::decode_to_slice(text, &mut hash).map_err(|e| format!("{field}: {e}"))?;
    Ok(hash)
}
