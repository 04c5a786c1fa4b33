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
    let found = paths(
        "use std::{collections::BTreeMap, fs::{self, File}, io as other};\nfn f() { a::b(c::d) } // std::net",
    );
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
fn registry_folders_have_no_forbidden_imports() {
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

/// The places where the CLI's shared code refers to a command's module. `app.rs` is exempt, because it dispatches to
/// the commands. Unit tests are also exempt, because they may use commands as examples.
fn commands_in_shared_code(mut files: Vec<(String, String)>) -> Vec<String> {
    files
        .retain(|(file, _)| !file.starts_with("crates/cli/src/commands/") && file != "crates/cli/src/app.rs");
    for (_, text) in &mut files {
        text.truncate(text.find("\nmod tests {").unwrap_or(text.len()));
    }
    breaches(&files, &["crate::commands", "super::commands"])
}

#[test]
fn the_clis_shared_code_imports_no_command() {
    let is_found = |file: &str, text: &str| {
        !commands_in_shared_code(vec![(format!("crates/cli/src/{file}"), text.to_owned())]).is_empty()
    };
    assert!(is_found("output/page.rs", "use crate::{commands::tenant::views::Tenant, session};"));
    assert!(is_found("wait.rs", "fn f() { super::commands::op::get() }\nmod tests {}"));
    assert!(!is_found("commands/top/mod.rs", "use crate::commands::tenant;"));

    let files = sources("crates/cli/src");
    assert!(files.iter().any(|(file, _)| file.starts_with("crates/cli/src/commands/")));
    let found = commands_in_shared_code(files);
    assert!(found.is_empty(), "{found:#?}");
}
