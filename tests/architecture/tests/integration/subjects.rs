//! Each folder in `crates/domain/src` covers one subject, such as `backup`. These tests check that a subject imports
//! only the modules that `MAY_USE` allows for it.

use crate::workspace::{crate_sources, paths_from_root, top_module};

/// The modules that every subject may use. Those before `machine` come from `reeve-types`.
const SHARED: &str =
    "backoff consequence digest ids secret text values machine access::role cluster::version";

/// Each subject, and the modules that it may use in addition to `SHARED`. Only `compliance` may use the whole
/// `monitoring` module. The subject `machine` may use `monitoring::alert` and `monitoring::receiver`, because the
/// state machine stores alerts and their receivers.
const MAY_USE: [(&str, &str); 13] = [
    ("access", "backup group tenant"),
    ("audit", "access backup group"),
    ("backup", "audit group relocation schema stream tenant"),
    ("cluster", "access audit backup group relocation schema stream tenant"),
    ("group", "access backup relocation schema stream tenant"),
    ("relocation", "backup group schema stream tenant"),
    ("schema", "group stream tenant"),
    ("stream", "access audit backup group tenant"),
    ("takeover", "group"),
    ("tenant", "audit backup cluster group relocation schema stream"),
    (
        "machine",
        "access audit backup cluster group relocation schema stream tenant monitoring::alert monitoring::receiver",
    ),
    ("monitoring", "access audit backup cluster group relocation schema stream tenant"),
    ("compliance", "access audit backup cluster group schema stream tenant monitoring"),
];

/// Whether `path` is one of the `modules`, or is inside one.
fn is_within(path: &str, modules: &str) -> bool {
    let mut rests = modules.split(' ').filter_map(|module| path.strip_prefix(module));
    rests.any(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// Finds imports that are not allowed. The paths of `files` are relative to `src`. Importing a re-export from the
/// crate's root is a violation, because the path does not show the item's subject.
fn violations(files: &[(String, String)]) -> Vec<String> {
    let mut found = Vec::new();
    for (file, text) in files.iter().filter(|(file, _)| file != "lib.rs") {
        let Some((own, allowed)) = MAY_USE.iter().find(|(own, _)| file.starts_with(&format!("{own}/")))
        else {
            found.push(format!("{file} is in no subject's folder"));
            continue;
        };
        for path in paths_from_root(file, text) {
            if ![own, allowed, SHARED].iter().any(|modules| is_within(&path, modules)) {
                found.push(format!("{file} uses {path}"));
            }
        }
    }
    found
}

#[test]
fn planted_violations_are_found() {
    let check = |file: &str, text: &str| violations(&[(file.to_owned(), text.to_owned())]);
    for (file, text, path) in [
        ("backup/take.rs", "use crate::{group, monitoring::alert::Kind};", "monitoring::alert::Kind"),
        ("schema/mod.rs", "fn f() { super::backup::find() }", "backup::find"),
        ("schema/push.rs", "use crate::cluster::{ca, version};", "cluster::ca"),
        ("machine/apply.rs", "use crate::monitoring::{alert, alert_rules};", "monitoring::alert_rules"),
        ("monitoring/mod.rs", "use crate::compliance;", "compliance"),
        ("audit/chain.rs", "use crate::Tenant;", "Tenant"),
    ] {
        assert_eq!(check(file, text), [format!("{file} uses {path}")]);
    }
    for file in ["helpers.rs", "plan/mod.rs", "tenant.rs"] {
        assert_eq!(check(file, ""), [format!("{file} is in no subject's folder")]);
    }
}

#[test]
fn each_subject_uses_only_its_allowed_modules() {
    assert_eq!(violations(&crate_sources("domain")), Vec::<String>::new());
}

#[test]
fn every_allowed_module_is_used() {
    let files = crate_sources("domain");
    let mut unused = Vec::new();
    for (own, allowed) in MAY_USE {
        let own_files = files.iter().filter(|(file, _)| top_module(file) == own);
        let mut paths: Vec<_> = own_files.flat_map(|(file, text)| paths_from_root(file, text)).collect();
        paths.retain(|path| !is_within(path, SHARED));
        let others = allowed.split(' ').filter(|other| !paths.iter().any(|path| is_within(path, other)));
        unused.extend(others.map(|other| format!("{own} does not use {other}")));
    }
    assert_eq!(unused, Vec::<String>::new());
}
