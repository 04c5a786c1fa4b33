//! The top-level modules of the agent's three crates have no import cycle.

use std::collections::{BTreeMap, BTreeSet};

use crate::workspace::{breaches, crate_sources, paths_from_root, sources, top_module};

/// Maps each top-level module to the top-level modules that it imports.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// Builds the import graph from `crate::` and `super::` paths. The paths of `files` are relative to `src`.
fn graph(files: &[(String, String)]) -> Graph {
    let mut graph = Graph::new();
    for (file, text) in files {
        let own = top_module(file);
        if ["lib", "main"].contains(&own) {
            continue;
        }
        let paths = paths_from_root(file, text);
        let others = paths.iter().filter_map(|path| path.split("::").next()).filter(|other| *other != own);
        graph.entry(own.to_owned()).or_default().extend(others.map(str::to_owned));
    }
    graph
}

/// Lists the imports that are part of a cycle. Also lists each import that uses a re-export from the crate's root,
/// because such an import could hide a cycle.
fn problems(graph: &Graph) -> Vec<String> {
    let mut problems = Vec::new();
    for (from, named) in graph {
        for to in named {
            if !graph.contains_key(to) {
                problems.push(format!("{from} uses the re-export crate::{to} instead of its module"));
            } else if reaches(graph, to, from) {
                problems.push(format!("{from} -> {to}"));
            }
        }
    }
    problems
}

fn reaches(graph: &Graph, start: &str, goal: &str) -> bool {
    let (mut seen, mut open) = (BTreeSet::new(), vec![start]);
    while let Some(module) = open.pop() {
        if seen.insert(module) {
            open.extend(graph.get(module).into_iter().flatten().map(String::as_str));
        }
    }
    seen.contains(goal)
}

#[test]
fn planted_cycle_is_found() {
    let check = |last: &str| {
        let files = [
            ("a.rs", "use crate::{b::B, d};"),
            ("b/mod.rs", "fn f() { super::c::f() }"),
            ("b/inner.rs", "use super::a;"),
            ("c/inner.rs", last),
            ("d.rs", "// crate::a"),
        ];
        problems(&graph(&files.map(|(file, text)| (file.to_owned(), text.to_owned()))))
    };
    assert_eq!(check("use crate::d::D;"), Vec::<String>::new());
    for back in ["use crate::a::A;", "use super::super::a;"] {
        assert_eq!(check(back), ["a -> b", "b -> c", "c -> a"], "{back}");
    }
    assert_eq!(check("use crate::A;"), ["c uses the re-export crate::A instead of its module"]);
}

#[test]
fn agent_crates_have_no_module_cycle() {
    for name in ["database", "host", "agent"] {
        let graph = graph(&crate_sources(name));
        assert!(graph.values().any(|named| named.len() > 2), "too few imports were found in {name}");
        assert_eq!(problems(&graph), Vec::<String>::new(), "in {name}");
    }
}

#[test]
fn the_database_crate_reads_no_files() {
    let banned = ["std::fs", "tokio::fs", "rustix"];
    let planted = [("planted.rs".to_owned(), "use std::{fs, io};".to_owned())];
    assert!(!breaches(&planted, &banned).is_empty());

    let mut files = sources("crates/database/src");
    files.retain(|(file, _)| !file.contains("/tests/"));
    let found = breaches(&files, &banned);
    assert!(found.is_empty(), "{found:#?}");
}
