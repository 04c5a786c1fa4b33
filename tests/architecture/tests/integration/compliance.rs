//! Checks that every control in docs/compliance.md has tests in the contributors' pages, and that those tests exist.

use std::fs;

use crate::workspace::root;

/// The first column heading of each table of compliance controls.
const HEADING: &str = "| Control |";

#[test]
fn every_control_refers_to_tests_that_exist() {
    let claims = fs::read_to_string(root().join("docs/compliance.md")).unwrap();
    let read = |path: &str| fs::read_to_string(root().join("docs/contributing/internals").join(path)).ok();
    let page = read("compliance-tests.md").unwrap();
    assert!(controls(&claims).len() >= 16);
    assert_eq!(controls(&page), controls(&claims));
    assert_eq!(problems(&page, read), Vec::<String>::new());
}

#[test]
fn a_row_without_a_real_test_is_reported() {
    let source = "#[test]\nfn real() {}\nfn helper() {}\n#[tokio::test(flavor = \"multi_thread\")]\nasync fn slow() {}";
    let read = |path: &str| (path == "a.rs").then(|| source.to_owned());
    let check =
        |cell: &str| problems(&format!("| Control | Test |\n|---|---|\n| Audit | {cell} |\n"), read).len();
    assert_eq!(check("[`real`](a.rs), [`slow`](a.rs)"), 0);
    for cell in ["", "real", "[`gone`](a.rs)", "[`rea`](a.rs)", "[`helper`](a.rs)", "[`real`](b.rs)"] {
        assert_eq!(check(cell), 1, "{cell}");
    }
}

fn rows(page: &str) -> impl Iterator<Item = &str> {
    let tables = page.split(HEADING).skip(1);
    tables.flat_map(|table| table.lines().skip(2).take_while(|line| line.starts_with('|')))
}

fn controls(page: &str) -> Vec<&str> {
    rows(page).filter_map(|row| row.split('|').nth(1)).collect()
}

/// Finds rows that name no test, or a test that does not exist. A row's last cell holds links such as
/// ``[`name`](../path.rs)``.
fn problems(page: &str, read: impl Fn(&str) -> Option<String>) -> Vec<String> {
    let mut problems = Vec::new();
    for row in rows(page) {
        let cell = row.trim_end_matches([' ', '|']).rsplit('|').next().unwrap();
        let links = cell.split("[`").skip(1).filter_map(|link| {
            let (name, rest) = link.split_once("`](")?;
            Some((name, rest.split_once(')')?.0))
        });
        let links: Vec<_> = links.collect();
        if links.is_empty() {
            problems.push(format!("no test in: {row}"));
        }
        for (name, path) in links {
            if !read(path).is_some_and(|source| has_test(&source, name)) {
                problems.push(format!("{path} has no test {name}"));
            }
        }
    }
    problems
}

fn has_test(source: &str, name: &str) -> bool {
    let lines: Vec<_> = source.lines().map(str::trim).collect();
    lines.windows(2).any(|pair| {
        let is_test = pair[0] == "#[test]" || pair[0].starts_with("#[tokio::test");
        is_test && pair[1].trim_start_matches("async ").starts_with(&format!("fn {name}("))
    })
}
