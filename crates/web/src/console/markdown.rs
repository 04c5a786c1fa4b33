//! Renders Markdown with the console's components. HTML in a document is shown as text, and an image as its
//! description.

use askama::Template;
use pulldown_cmark::{Event, HeadingLevel, Options, Parser, Tag};

use super::markup::{self, Markup, text};

/// A function that renders a link. It receives the link's target, and its label with code in backticks.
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
    let nodes = tree(&mut Parser::new_ext(document, Options::ENABLE_TABLES));
    element_with("article", "lang", "en", render_all(&nodes, link))
}

/// An event of the parser. Only a start tag has children.
struct Node<'a> {
    event: Event<'a>,
    children: Vec<Node<'a>>,
}

/// Reads nodes up to the end of the tag that contains them, or of the document.
fn tree<'a>(parser: &mut Parser<'a>) -> Vec<Node<'a>> {
    let mut nodes = Vec::new();
    loop {
        match parser.next() {
            None | Some(Event::End(_)) => return nodes,
            Some(event @ Event::Start(_)) => nodes.push(Node { event, children: tree(parser) }),
            Some(event) => nodes.push(Node { event, children: Vec::new() }),
        }
    }
}

fn render_all(nodes: &[Node<'_>], link: Linker<'_>) -> Vec<Markup> {
    nodes.iter().map(|node| render_node(node, link)).collect()
}

fn render_node(node: &Node<'_>, link: Linker<'_>) -> Markup {
    let tag = match &node.event {
        Event::Start(tag) => tag,
        Event::Code(code) => return markup::code(code),
        _ => return text(text_of(node)),
    };
    let parts = || render_all(&node.children, link);
    match tag {
        Tag::Heading { level: HeadingLevel::H1, .. } => markup::nothing(),
        Tag::Heading { level, .. } => {
            let name = if *level == HeadingLevel::H2 { "h2" } else { "h3" };
            element_with(name, "id", &anchor(&text_of(node)), parts())
        }
        Tag::Paragraph | Tag::HtmlBlock => element("p", parts()),
        Tag::BlockQuote(_) => element("blockquote", parts()),
        Tag::CodeBlock(_) => element("pre", vec![text(text_of(node).trim_end())]),
        Tag::List(Some(start)) => element_with("ol", "start", &start.to_string(), parts()),
        Tag::List(None) => element("ul", parts()),
        Tag::Item => element("li", parts()),
        Tag::Table(_) => table(&node.children, link),
        Tag::Strong => element("strong", parts()),
        Tag::Emphasis => element("em", parts()),
        Tag::Link { dest_url, .. } => link(dest_url, &text_of(node)),
        _ => element("span", parts()),
    }
}

/// A node's text without formatting, except that code is in backticks.
fn text_of(node: &Node<'_>) -> String {
    match &node.event {
        Event::Text(value) | Event::Html(value) | Event::InlineHtml(value) => value.to_string(),
        Event::Code(code) => format!("`{code}`"),
        Event::SoftBreak | Event::HardBreak => " ".to_owned(),
        _ => node.children.iter().map(text_of).collect(),
    }
}

/// A heading's id, as GitHub derives it.
fn anchor(title: &str) -> String {
    let kept = title.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

/// Renders a table. The first of `rows` has the headings.
fn table(rows: &[Node<'_>], link: Linker<'_>) -> Markup {
    let Some((head, body)) = rows.split_first() else { return markup::nothing() };
    let headings = head.children.iter().map(|cell| text_of(cell).replace('`', ""));
    markup::table_of(headings.collect(), body.iter().map(|row| render_all(&row.children, link)).collect())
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
            ("1. a\n   ```\n   b\n   ```\n2. c", r#"<ol start="1"><li>a<pre>b</pre></li><li>c</li></ol>"#),
            (
                "Do:\n- a\n- **b `c`**.",
                r#"<p>Do:</p><ul><li>a</li><li><strong>b <code class="value">c</code></strong>.</li></ul>"#,
            ),
            ("([`a`](b)), [c] * ẫ `", r#"<p>(<a class="link" href="/b">`a`</a>), [c] * ẫ `</p>"#),
            ("| A | B |\n|---|---|\n| | a \\| b |", r#"<td data-label="B"><div><span>a | b</span>"#),
            ("<img src=x>", "<p>&#60;img src=x&#62;</p>"),
            ("a <b id=x>c</b>", "<p>a &#60;b id=x&#62;c&#60;/b&#62;</p>"),
            ("![a](https://example.org/a.png)", "<p><span>a</span></p>"),
            ("[a](/example.org) [b](javascript:c)", r#"<p>a <a class="link" href="/javascript:c">b</a></p>"#),
        ] {
            let html = render(document, &link).to_string();
            assert!(html.contains(expected), "{document:?}: {html}");
        }
    }
}
