//! Renders the subset of Markdown used in the runbooks: headings, paragraphs, flat lists, tables, code, bold text and
//! links.
//!
//! Anything else, including HTML, is shown as text.

use askama::Template;

use super::markup::{self, Markup, text};

/// A function that renders a link. It receives the link's target and label exactly as they are written in the document.
pub type Linker<'a> = &'a dyn Fn(&str, &str) -> Markup;

#[derive(Template)]
#[template(
    ext = "html",
    source = r#"<{{ tag }}{% if let Some((name, value)) = attribute %} {{ name }}="{{ value }}"{% endif %}>{% for part in parts %}{{ part }}{% endfor %}</{{ tag }}>"#
)]
struct Element {
    tag: &'static str,
    attribute: Option<(&'static str, String)>,
    parts: Vec<Markup>,
}

fn element(tag: &'static str, parts: Vec<Markup>) -> Markup {
    let attribute = None;
    Markup::of(&Element { tag, attribute, parts })
}

fn element_with(tag: &'static str, name: &'static str, value: &str, parts: Vec<Markup>) -> Markup {
    let attribute = Some((name, value.to_owned()));
    Markup::of(&Element { tag, attribute, parts })
}

/// Renders a document, omits its top-level heading, and marks the result as English.
pub fn render(document: &str, link: Linker<'_>) -> Markup {
    let mut lines = document.lines().map(str::trim_end).peekable();
    let mut blocks = Vec::new();
    while let Some(line) = lines.next() {
        let start = line.trim_start();
        if start.is_empty() || line.starts_with("# ") {
            continue;
        }
        let mut following = |belongs: &dyn Fn(&str) -> bool| -> Vec<&str> {
            std::iter::from_fn(|| lines.next_if(|next| belongs(next.trim_start()))).collect()
        };
        blocks.push(if start.starts_with("```") {
            let indent = &line[..line.len() - start.len()];
            let code = following(&|next| !next.starts_with("```"));
            let code: Vec<&str> = code.iter().map(|line| line.strip_prefix(indent).unwrap_or(line)).collect();
            let block = element("pre", vec![text(code.join("\n"))]);
            lines.next();
            block
        } else if start.starts_with("##") {
            let title = start.trim_start_matches(['#', ' ']);
            let tag = if start.starts_with("###") { "h3" } else { "h2" };
            element_with(tag, "id", &anchor(title), inline(title, link))
        } else if start.starts_with('|') {
            table(start, &following(&|next| next.starts_with('|')), link)
        } else if let Some((number, _)) = list_item(start) {
            let is_sibling =
                |next: &str| list_item(next).is_some_and(|(other, _)| other.is_some() == number.is_some());
            let all = [vec![start], following(&is_sibling)].concat();
            let items = all.iter().filter_map(|line| list_item(line.trim_start()));
            let items = items.map(|(_, item)| element("li", inline(item, link))).collect();
            match number {
                Some(number) => element_with("ol", "start", number, items),
                None => element("ul", items),
            }
        } else {
            let is_prose = |next: &str| {
                !next.is_empty()
                    && !next.starts_with(['#', '|'])
                    && !next.starts_with("```")
                    && list_item(next).is_none()
            };
            let all = [vec![start], following(&is_prose)].concat();
            element("p", inline(&all.join(" "), link))
        });
    }
    element_with("article", "lang", "en", blocks)
}

/// Parses a list item into its number and its text. A bulleted item has no number.
fn list_item(line: &str) -> Option<(Option<&str>, &str)> {
    if let Some(item) = line.strip_prefix("- ") {
        return Some((None, item));
    }
    let (number, item) = line.split_once(". ")?;
    number.parse::<u8>().is_ok().then_some((Some(number), item))
}

/// A heading's id, as GitHub derives it.
fn anchor(title: &str) -> String {
    let kept = title.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

/// Renders a table. The first of `rows` is the separator line below the headings, and is skipped.
fn table(headings: &str, rows: &[&str], link: Linker<'_>) -> Markup {
    let row = |line: &&str| {
        let cells = cells(line).into_iter();
        cells.map(|cell| element("span", inline(&cell, link))).collect()
    };
    let headings = cells(headings).into_iter().map(|cell| cell.replace('`', ""));
    markup::table_of(headings.collect(), rows.iter().skip(1).map(row).collect())
}

fn cells(line: &str) -> Vec<String> {
    // `\|` is a literal `|` inside a cell. Replace it with NUL while the line is split into cells.
    let line = line.replace("\\|", "\0");
    let cells = line.trim().trim_matches('|').split('|');
    cells.map(|cell| cell.trim().replace('\0', "|")).collect()
}

fn inline(mut rest: &str, link: Linker<'_>) -> Vec<Markup> {
    let mut parts = Vec::new();
    while let Some(at) = rest.find(['`', '*', '[']) {
        let (before, from) = rest.split_at(at);
        let (part, after) = span(from, link).unwrap_or_else(|| (text(&from[..1]), &from[1..]));
        parts.extend([text(before), part]);
        rest = after;
    }
    parts.push(text(rest));
    parts
}

/// Renders the code span, bold text or link at the start of `from`. Also returns the rest of `from`.
fn span<'a>(from: &'a str, link: Linker<'_>) -> Option<(Markup, &'a str)> {
    if let Some(inner) = from.strip_prefix('`') {
        let (code, after) = inner.split_once('`')?;
        return Some((markup::code(code), after));
    }
    if let Some(inner) = from.strip_prefix("**") {
        let (bold, after) = inner.split_once("**")?;
        return Some((element("strong", inline(bold, link)), after));
    }
    let (label, after) = from.strip_prefix('[')?.split_once(']')?;
    let (target, after) = after.strip_prefix('(')?.split_once(')')?;
    Some((link(target, label), after))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_construct_is_rendered_and_html_stays_text() {
        let link = |target: &str, label: &str| markup::link(format!("/{target}"), label);
        for (document, expected) in [
            ("# Title\none\ntwo\n\nthree", "<p>one two</p><p>three</p>"),
            (
                "## Resolved when\n### A tenant's",
                r#"<h2 id="resolved-when">Resolved when</h2><h3 id="a-tenants">"#,
            ),
            ("```sh\na *\n\n# b\n```\nc", "<pre>a *\n\n# b</pre><p>c</p>"),
            (
                "1. a\n   ```\n   b\n   ```\n2. c",
                r#"<ol start="1"><li>a</li></ol><pre>b</pre><ol start="2">"#,
            ),
            (
                "Do:\n- a\n- **b `c`**.",
                r#"<p>Do:</p><ul><li>a</li><li><strong>b <code class="value">c</code></strong>.</li></ul>"#,
            ),
            ("([`a`](b)), [c] * ẫ `", r#"<p>(<a class="link" href="/b">`a`</a>), [c] * ẫ `</p>"#),
            ("| A | B |\n|---|---|\n| | a \\| b |", r#"<td data-label="B"><div><span>a | b</span>"#),
            ("<img src=x>", "<p>&#60;img src=x&#62;</p>"),
        ] {
            let html = render(document, &link).to_string();
            assert!(html.contains(expected), "{document:?}: {html}");
        }
    }
}
