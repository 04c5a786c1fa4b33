//! The runbooks of `docs/runbooks`. They are part of the program, so they open on a network without internet.

use tonic::Status;

use crate::console::markdown;
use crate::console::markup::{self, Markup, join, link, muted, text};
use crate::console::page::Page;
use crate::console::visit::Visit;

/// Each page's name and text, from `build.rs`.
const RUNBOOKS: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/runbooks.rs"));
const INDEX: &str = "README";

/// The runbook that the path names, with or without `.md`, or else the list of all.
pub(super) fn page(visit: &Visit) -> Result<Page, Status> {
    let wanted = match visit.target().trim_end_matches(".md") {
        "" => INDEX,
        name => name,
    };
    let found = RUNBOOKS
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(wanted));
    let (name, document) = found.ok_or_else(|| Status::not_found(visit.t("No runbook has this name.")))?;
    let (title, parent) = match *name {
        INDEX => (visit.t("Runbooks"), link("/", visit.t("Overview"))),
        name => (name.to_owned(), link("/runbooks", visit.t("Runbooks"))),
    };
    Ok(Page {
        title,
        parent,
        body: vec![markup::block(
            "card runbook",
            markdown::render(document, &reference),
        )],
        ..Page::default()
    })
}

/// A link to another runbook. The console does not have the rest of the manual, so those pages are named by their path.
fn reference(target: &str, label: &str) -> Markup {
    let (file, _) = target.split_once('#').unwrap_or((target, ""));
    let plain = label.replace('`', "");
    let shown = match label.starts_with('`') && label.ends_with('`') {
        true => markup::code(&plain),
        false => text(&plain),
    };
    match file.strip_prefix("../") {
        _ if file.is_empty() => shown,
        None if !file.contains('/') => link(format!("/runbooks/{}", target.replacen(".md", "", 1)), plain),
        None => join([shown, muted(format!("({target})"))]),
        Some(path) => {
            let path = path
                .strip_prefix("../")
                .map_or_else(|| format!("docs/{path}"), str::to_owned);
            join([shown, muted(format!("({path})"))])
        }
    }
}

#[cfg(test)]
mod tests {
    use reeve_domain::alert::Kind;

    use super::*;

    #[test]
    fn every_kind_has_a_runbook_without_raw_markdown_or_a_dead_link() {
        let exists = |wanted: &str| RUNBOOKS.iter().any(|(name, _)| *name == wanted);
        for kind in Kind::ALL {
            assert!(exists(kind.name()), "{kind:?}");
        }
        for (name, document) in RUNBOOKS {
            let html = markdown::render(document, &reference).to_string();
            for raw in ["```", "](", "**", "|---", "<p>#"] {
                assert!(!html.contains(raw), "{name} shows {raw}: {html}");
            }
            for rest in html.split("href=\"/runbooks/").skip(1) {
                let target = rest.split(['"', '#']).next().unwrap();
                assert!(exists(target), "{name} links to {target}");
            }
        }
    }

    #[test]
    fn other_pages_of_the_manual_are_named_by_their_path() {
        for (target, expected) in [
            ("Test.md#fix", "href=\"/runbooks/Test#fix\""),
            ("../guides/usage.md#disks", "(docs/guides/usage.md)"),
            ("../../README.md", "(README.md)"),
            ("https://example.org/a", "(https://example.org/a)"),
        ] {
            let html = reference(target, "label").to_string();
            assert!(html.contains(expected), "{html}");
        }
    }
}
