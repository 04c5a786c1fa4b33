//! Shows the runbooks of `docs/runbooks`. They are compiled into the program, so they need no internet access.
//!
//! A runbook covers one symptom, and has a section for each related alert.

use reeve_domain::monitoring::alert::Declaration;
use tonic::Status;

use crate::console::markdown;
use crate::console::markup::{self, Markup, join, link, muted, text};
use crate::console::page::Page;
use crate::console::visit::Visit;

/// Each page's name and text, from `build.rs`.
const RUNBOOKS: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/runbooks.rs"));
const INDEX: &str = "README";

/// Shows the runbook that is named in the URL path, with or without `.md`. If the path has no name, shows the index of
/// runbooks.
pub(super) fn page(visit: &Visit) -> Result<Page, Status> {
    let wanted = match visit.target().trim_end_matches(".md") {
        "" => INDEX,
        name => name,
    };
    let (name, document, subtitle) =
        resolve(wanted).ok_or_else(|| Status::not_found(visit.t("No runbook has this name.")))?;
    let heading = document.lines().next().unwrap_or(name).trim_start_matches("# ");
    let (title, parent) = match name {
        INDEX => (visit.t("Runbooks"), link("/", visit.t("Overview"))),
        _ => (heading.to_owned(), link("/runbooks", visit.t("Runbooks"))),
    };
    Ok(Page {
        title,
        parent,
        subtitle,
        body: vec![markup::block("card runbook", render(name, document))],
        ..Page::default()
    })
}

/// The URL path of the alert's section.
pub(super) fn section_href(alert: Declaration) -> String {
    format!("/runbooks/{}", alert.runbook.replacen(".md", "", 1))
}

/// The URL path of the runbook that has the alert's section.
pub(super) fn page_href(alert: Declaration) -> String {
    format!("/runbooks/{}", alert.runbook_page().trim_end_matches(".md"))
}

/// Returns the name, text and subtitle of the page to show. If `wanted` is an alert's name, the page is the runbook
/// that covers the alert, and the subtitle links to the alert's section.
fn resolve(wanted: &str) -> Option<(&'static str, &'static str, Markup)> {
    let (page, subtitle) = match Declaration::find(wanted) {
        Some(alert) => (alert.runbook_page().trim_end_matches(".md"), link(section_href(alert), alert.name)),
        None => (wanted, markup::nothing()),
    };
    let (name, document) = find(page)?;
    Some((name, document, subtitle))
}

fn find(wanted: &str) -> Option<(&'static str, &'static str)> {
    RUNBOOKS.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted)).copied()
}

fn render(name: &str, document: &str) -> Markup {
    let linker = |target: &str, label: &str| reference(name, target, label);
    markdown::render(document, &linker)
}

/// Renders a link that appears in the runbook named `from`. The console serves only the runbooks, not the rest of the
/// manual. So a link to a page that is not a runbook is shown as text, followed by that page's path.
fn reference(from: &str, target: &str, label: &str) -> Markup {
    let (file, _) = target.split_once('#').unwrap_or((target, ""));
    let plain = label.replace('`', "");
    let shown = match label.starts_with('`') && label.ends_with('`') {
        true => markup::code(&plain),
        false => text(&plain),
    };
    match file.strip_prefix("../") {
        _ if file.is_empty() => link(format!("/runbooks/{from}{target}"), plain),
        None if !file.contains('/') => link(format!("/runbooks/{}", target.replacen(".md", "", 1)), plain),
        None => join([shown, muted(format!("({target})"))]),
        Some(path) => {
            let path = path.strip_prefix("../").map_or_else(|| format!("docs/{path}"), str::to_owned);
            join([shown, muted(format!("({path})"))])
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn every_alert_links_to_a_section_that_the_console_shows() {
        for alert in Declaration::all() {
            let (name, document, subtitle) = resolve(alert.name).expect(alert.name);
            let href = section_href(alert);
            assert!(subtitle.to_string().contains(&format!("href=\"{href}\"")), "{subtitle}");
            assert_eq!(page_href(alert), format!("/runbooks/{name}"));
            let anchor = href.strip_prefix(&format!("/runbooks/{name}#")).expect(alert.name);
            let html = render(name, document).to_string();
            assert!(html.contains(&format!(" id=\"{anchor}\"")), "{name} lacks {anchor}");
        }
    }

    #[test]
    fn no_runbook_has_raw_markdown_or_a_dead_link() {
        let pages: BTreeMap<&str, String> =
            RUNBOOKS.iter().map(|&(name, document)| (name, render(name, document).to_string())).collect();
        for (name, html) in &pages {
            for raw in ["```", "](", "**", "|---", "<p>#"] {
                assert!(!html.contains(raw), "{name} shows {raw}: {html}");
            }
            for rest in html.split("href=\"/runbooks/").skip(1) {
                let (target, _) = rest.split_once('"').unwrap();
                let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
                let id = format!(" id=\"{anchor}\"");
                let exists = pages.get(file).is_some_and(|linked| anchor.is_empty() || linked.contains(&id));
                assert!(exists, "{name} links to {target}");
            }
        }
    }

    #[test]
    fn links_to_other_pages_of_the_manual_are_shown_as_paths() {
        for (target, expected) in [
            ("other.md#fix", "href=\"/runbooks/other#fix\""),
            ("#fix", "href=\"/runbooks/this#fix\""),
            ("../guides/usage.md#disks", "(docs/guides/usage.md)"),
            ("../../README.md", "(README.md)"),
            ("https://example.org/a", "(https://example.org/a)"),
        ] {
            let html = reference("this", target, "label").to_string();
            assert!(html.contains(expected), "{html}");
        }
    }
}
