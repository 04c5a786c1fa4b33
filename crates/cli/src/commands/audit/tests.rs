//! Tests that verification detects any modification of an exported audit log.

use std::path::Path;

use reeve_audit::checkpoint::{Checkpoint, Hex, ShardHead};
use reeve_audit::line::Line;
use reeve_domain::audit::{Head, RecordFields, Seed, append};
use reeve_domain::{Revision, Stamp};

use super::Summary;
use super::verify::{self, VerifyError};

fn check(bytes: &[u8]) -> Result<Summary, VerifyError> {
    verify::lines(bytes, Path::new("audit.jsonl"), None)
}

fn shown(shard: &str, n: u64) -> RecordFields {
    RecordFields {
        version: 0,
        shard: shard.into(),
        sequence: 0,
        stamp: Stamp(1_700_000_000_000 + n),
        revision: Revision(n),
        actor: "spiffe://hospital/person/ann".into(),
        certificate: None,
        action: "tenant.create".into(),
        resource: format!("tenant/{shard}"),
        outcome: "done".into(),
        reason: String::new(),
        request_id: "r".into(),
        trace_id: String::new(),
        before: [1; 32],
        after: [2; 32],
        salt: Seed::default().salt,
        personal: vec![],
        previous: [0; 32],
    }
}

fn export() -> Vec<u8> {
    let mut text = String::new();
    let mut heads = Vec::new();
    for shard in ["fleet", "t_000000000001"] {
        let mut head = Head::default();
        for n in 1..4 {
            let record = append(&mut head, shown(shard, n));
            text += &(Line::Record(record).write() + "\n");
        }
        heads.push(Line::Head { shard: shard.into(), head });
    }
    for head in heads {
        text += &(head.write() + "\n");
    }
    text.into_bytes()
}

#[test]
fn an_unmodified_export_verifies() {
    let summary = check(&export()).unwrap();
    assert_eq!((summary.records, summary.shards, summary.heads.len()), (6, 2, 2));
}

#[test]
fn a_file_is_verified_and_a_missing_file_is_named_in_the_error() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("audit.jsonl");
    let error = verify::file(&path, None).unwrap_err().to_string();
    assert!(error.contains("audit.jsonl"), "{error}");
    std::fs::write(&path, export()).unwrap();
    assert_eq!(verify::file(&path, None).unwrap(), check(&export()).unwrap());
}

#[test]
fn an_error_names_the_line() {
    let text = String::from_utf8(export()).unwrap();
    let odd = text.replacen("\"sequence\":2", "\"sequence\":4", 1);
    let error = check(odd.as_bytes()).unwrap_err().to_string();
    assert_eq!(error, "line 2: shard fleet: found record 4 where 2 was expected");
    let loose = text.replacen(",\"sequence\":1", ", \"sequence\":1", 1);
    let error = check(loose.as_bytes()).unwrap_err().to_string();
    assert!(error.starts_with("line 1, after the start of the file: "), "{error}");
}

#[test]
fn any_flipped_bit_is_detected() {
    let whole = export();
    for at in 0..whole.len() {
        for flip in [1, 0x20, 0x80] {
            let mut odd = whole.clone();
            odd[at] ^= flip;
            assert!(check(&odd).is_err(), "byte {at} flipped by {flip:#x} in {:?}", whole[at] as char);
        }
    }
}

#[test]
fn a_missing_duplicated_or_truncated_line_is_detected() {
    let whole = export();
    let lines: Vec<&[u8]> = whole.split_inclusive(|b| *b == b'\n').collect();
    for at in 0..lines.len() {
        let mut missing = lines.clone();
        missing.remove(at);
        assert!(check(&missing.concat()).is_err(), "line {} left out", at + 1);
        let mut doubled = lines.clone();
        doubled.insert(at, lines[at]);
        assert!(check(&doubled.concat()).is_err(), "line {} doubled", at + 1);
    }
    for cut in 0..whole.len() {
        assert!(check(&whole[..cut]).is_err(), "cut at {cut}");
    }
    let error = check(&whole[..whole.len() - 1]).unwrap_err();
    assert!(error.to_string().starts_with("line 8"), "{error}");
}

#[test]
fn an_export_must_contain_the_chain_heads_of_the_given_checkpoint() {
    let mut second = Head::default();
    for n in 1..3 {
        append(&mut second, shown("fleet", n));
    }
    let last = check(&export()).unwrap().heads[0].1;
    for (shard, sequence, chain, problem) in [
        ("fleet", 2, second.chain, None),
        ("fleet", 3, last.chain, None),
        ("fleet", 2, last.chain, Some("record 2 differs from the checkpoint")),
        ("fleet", 4, last.chain, Some("ends at record 3, before record 4")),
        ("t_000000000002", 1, last.chain, Some("shard t_000000000002 is missing")),
    ] {
        let chain = Hex(chain);
        let own = Checkpoint {
            shards: [(shard.to_owned(), ShardHead { sequence, chain })].into(),
            ..Checkpoint::default()
        };
        let result = verify::lines(export().as_slice(), Path::new("audit.jsonl"), Some(&own));
        match (result, problem) {
            (Err(error), Some(text)) => assert!(error.to_string().contains(text), "{error}"),
            (result, problem) => assert!(result.is_ok() && problem.is_none(), "{result:?} {problem:?}"),
        }
    }
}
