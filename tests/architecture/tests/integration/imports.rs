//! Checks which libraries and modules each folder may import.

use crate::workspace::{breaches, paths, sources, touched};

/// Paths that use clocks, randomness, sockets, disks or threads. `IpAddr` is allowed, because it is a plain value.
const IMPURE: [&str; 17] = [
    "async",
    "await",
    "std::time",
    "core::time",
    "SystemTime",
    "Instant",
    "std::fs",
    "TcpStream",
    "TcpListener",
    "UdpSocket",
    "ToSocketAddrs",
    "std::env",
    "std::thread",
    "std::process",
    "rand",
    "HashMap",
    "HashSet",
];

/// Registry folders, each with the paths that it must not import.
const FORBIDDEN: [(&str, &[&str]); 2] = [("archive", &["crate::api"]), ("controllers", &["crate::archive"])];

fn planted(text: &str) -> Vec<(String, String)> {
    vec![("planted.rs".to_owned(), text.to_owned())]
}

#[test]
fn use_trees_are_expanded() {
    let found =
        paths("use std::{collections::BTreeMap, fs::{self, File}, io as other};\nfn f() { a::b(c::d) }");
    let want = ["std::collections::BTreeMap", "std::fs::self", "std::fs::File", "std::io", "a::b", "c::d"];
    for path in want {
        assert!(found.contains(path), "{path} is missing in {found:?}");
    }
    assert!(touched(&found, &["std::net"]).is_empty(), "a path in a comment must be ignored");
}

#[test]
fn the_domain_is_pure() {
    for bad in [
        "use std::{fmt, time::Duration};",
        "async fn f() {}",
        "fn f() { let x = rand::random::<u8>(); }",
        "use std::collections::HashMap;",
        "fn f() { std::fs::read(\"x\"); }",
        "pub struct S(std::time::SystemTime);",
    ] {
        assert!(!breaches(&planted(bad), &IMPURE).is_empty(), "not detected: {bad}");
    }

    for folder in ["crates/types/src", "crates/domain/src"] {
        let found = breaches(&sources(folder), &IMPURE);
        assert!(found.is_empty(), "{found:#?}");
    }
}

#[test]
fn the_registrys_folders_import_only_what_they_may() {
    let bad = planted("use crate::{api::Context, archive};");
    for (folder, banned) in FORBIDDEN {
        assert!(!breaches(&bad, banned).is_empty(), "a planted import is not detected in {folder}");

        let files = sources(&format!("crates/registry/src/{folder}"));
        assert!(!files.is_empty(), "crates/registry/src/{folder} is empty");
        let found = breaches(&files, banned);
        assert!(found.is_empty(), "{found:#?}");
    }
}

#[test]
fn only_the_archive_uses_sled() {
    let found = breaches(&sources("crates/registry/src"), &["sled"]);
    let (inside, outside): (Vec<_>, Vec<_>) =
        found.iter().partition(|breach| breach.starts_with("crates/registry/src/archive/"));
    assert!(!inside.is_empty() && outside.is_empty(), "{outside:#?}");
}
