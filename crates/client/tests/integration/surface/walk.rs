//! Lists a crate's public items by scanning its source.
//!
//! The scan does not resolve types. For generated items, it lists the macro call instead of the items.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

/// One item of the public API.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublicItem {
    /// The type, function or module that the item belongs to.
    pub of: String,
    /// Its declaration on one line, without a function body.
    pub text: String,
    /// Its file, relative to `src`.
    pub file: String,
}

/// A parsed item of a file, a trait or an `impl`.
#[derive(Debug, PartialEq)]
struct Item {
    attributes: String,
    head: String,
    body: String,
}

/// Reads a folder's source files, keyed by relative path. Skips test files and strips comments.
pub fn sources(folder: &Path) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(next) = folders.pop() {
        for entry in fs::read_dir(next).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if !path.ends_with("tests.rs") {
                let name = path.strip_prefix(folder).unwrap().to_str().unwrap();
                found.insert(name.to_owned(), bare(&fs::read_to_string(&path).unwrap()));
            }
        }
    }
    found
}

/// All public items that are reachable from `lib.rs`.
pub fn shown(sources: &BTreeMap<String, String>) -> Vec<PublicItem> {
    let mut all = Vec::new();
    let mut names = BTreeSet::new();
    modules("lib.rs", "reeve_client", sources, &mut names, &mut all);
    all.extend(named(&names, sources));
    all.retain(|one| one.file != "stand.rs");
    all.sort();
    all
}

/// Searches all files for the items with these names, and for their methods and trait impls.
pub fn named(names: &BTreeSet<String>, sources: &BTreeMap<String, String>) -> Vec<PublicItem> {
    let everything = sources.values().flat_map(|text| items(text));
    let hidden = everything.filter_map(|item| name(&item.head));
    let hidden: BTreeSet<String> = hidden.filter(|name| !names.contains(name)).collect();
    let mut all = Vec::new();
    for (file, text) in sources {
        for item in items(text) {
            let found = of_item(&item, names, &hidden).into_iter();
            all.extend(found.map(|(of, text)| PublicItem { of, text, file: file.clone() }));
        }
    }
    all
}

/// Expands the macros that a file defines and calls, and prepends the expansions to the file's text. Only `$name` is
/// substituted. This lets the scan find macro-generated types, such as ids and counters.
pub fn spelled_out(text: &str) -> String {
    let mut made = String::new();
    for rest in text.split("macro_rules! ").skip(1) {
        let (Some(which), Some((_, rule))) = (words(rest).next(), rest.split_once("=> ")) else {
            continue;
        };
        let body = rule[1..closed(rule, '{', '}') - 1].replace("$(#[$doc])*", "");
        let call = format!("\n{which}!(");
        let names = text.split(&call).skip(1).filter_map(|rest| words(rest).next());
        made.extend(names.map(|name| body.replace("$name", name)));
    }
    made + text
}

/// Walks the public modules, and collects their declarations and exported names.
fn modules(
    file: &str,
    path: &str,
    sources: &BTreeMap<String, String>,
    names: &mut BTreeSet<String>,
    all: &mut Vec<PublicItem>,
) {
    for item in items(&sources[file]) {
        let is_hidden = item.attributes.contains("doc(hidden)");
        let Some(head) = item.head.strip_prefix("pub ").filter(|_| !is_hidden) else {
            continue;
        };
        if let Some(module) = head.strip_prefix("mod ") {
            let folder = file.trim_end_matches("lib.rs").trim_end_matches("mod.rs");
            let inner = [format!("{folder}{module}.rs"), format!("{folder}{module}/mod.rs")];
            let inner = inner.iter().find(|inner| sources.contains_key(*inner)).unwrap();
            modules(inner, &format!("{path}::{module}"), sources, names, all);
        } else if head.starts_with("use ") {
            names.extend(words(head).map(str::to_owned));
        } else {
            names.extend(name(head));
            continue;
        }
        all.push(PublicItem {
            of: path.to_owned(),
            text: format!("{}{}", item.attributes, item.head.replace("{ ", "{").replace(", }", "}")),
            file: file.to_owned(),
        });
    }
}

/// The item's entries in the listing, as pairs of owner and text. `names` holds the exported names.
fn of_item(item: &Item, names: &BTreeSet<String>, hidden: &BTreeSet<String>) -> Vec<(String, String)> {
    let whole = |text: &str| format!("{}{text}", item.attributes);
    if let Some(head) = item.head.strip_prefix("impl") {
        let Some(owner) = owner(head, names, hidden) else {
            return Vec::new();
        };
        if head.contains(" for ") {
            return vec![(owner, whole(&item.head))];
        }
        let inner = items(&item.body).into_iter();
        let inner = inner.filter(|inner| inner.head.starts_with("pub "));
        let text = |inner: Item| format!("{}{}", inner.attributes, inner.head);
        return inner.map(|inner| (owner.clone(), text(inner))).collect();
    }
    if let Some(made) = item.head.strip_suffix('!').filter(|made| !made.contains(' ')) {
        return vec![(format!("{made}!"), tidy(&item.body))];
    }
    let head = item.head.strip_prefix("pub ").unwrap_or_default();
    let Some(name) = name(head).filter(|name| names.contains(name)) else {
        return Vec::new();
    };
    let (kind, _) = head.split_once(' ').unwrap_or_default();
    let text = match kind {
        "enum" => format!("{} {{ {} }}", item.head, tidy(&without_attributes(&item.body))),
        "struct" => format!("{}{}", item.head, fields(&item.body)),
        "trait" => {
            let inner = items(&item.body).into_iter().map(|inner| inner.head + ";");
            format!("{} {{ {} }}", item.head, inner.collect::<Vec<_>>().join(" "))
        }
        _ => item.head.clone(),
    };
    vec![(name, whole(&text))]
}

/// The type that an `impl` is listed under. An impl on a foreign type is listed under the first of our types that
/// appears in the impl's header.
fn owner(head: &str, names: &BTreeSet<String>, hidden: &BTreeSet<String>) -> Option<String> {
    let (of, what) = head.split_once(" for ").unwrap_or(("", head));
    let what = what.split(" where ").next().unwrap_or_default();
    if words(what).next().is_some_and(|word| hidden.contains(word)) {
        return None;
    }
    let mut ours = words(what).chain(words(of)).filter(|word| names.contains(*word));
    ours.next().map(str::to_owned)
}

/// A struct's public fields, followed by `..` if it also has private ones.
fn fields(body: &str) -> String {
    let body = without_attributes(body);
    let (mut open, mut is_whole, mut depth, mut from) = (Vec::new(), true, 0, 0);
    for (at, letter) in format!("{body},").char_indices() {
        match letter {
            '(' | '<' | '[' => depth += 1,
            ')' | '>' | ']' => depth -= 1,
            ',' if depth == 0 => {
                let field = tidy(&body[from..at.min(body.len())]);
                from = (at + 1).min(body.len());
                match field.starts_with("pub ") {
                    true => open.push(field),
                    false => is_whole &= field.is_empty(),
                }
            }
            _ => {}
        }
    }
    if open.is_empty() {
        return String::new();
    }
    open.extend((!is_whole).then(|| "..".to_owned()));
    format!(" {{ {} }}", open.join(", "))
}

/// The name in a declaration, such as `ask` in `async fn ask(…`.
fn name(head: &str) -> Option<String> {
    const KINDS: [&str; 7] = ["const", "enum", "fn", "static", "struct", "trait", "type"];
    let mut words = words(head).skip_while(|word| !KINDS.contains(word));
    words.nth(1).map(str::to_owned)
}

/// The identifiers and keywords of a text, in order.
pub fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphanumeric() && letter != '_').filter(|word| !word.is_empty())
}

/// The items of a file, a trait or an `impl`.
fn items(text: &str) -> Vec<Item> {
    let (mut found, mut attributes, mut rest) = (Vec::new(), String::new(), text.trim_start());
    while !rest.is_empty() {
        if rest.starts_with('#') {
            let end = closed(rest, '[', ']');
            // Inner attributes belong to the file, not to the next item.
            if !rest.starts_with("#!") {
                attributes += &format!("{} ", tidy(&rest[..end]));
            }
            rest = rest[end..].trim_start();
            continue;
        }
        let is_use = words(rest).take_while(|word| *word != "fn").take(3).any(|word| word == "use");
        let mut depth = 0;
        let end = rest.char_indices().find(|(_, letter)| {
            match letter {
                '(' | '[' => depth += 1,
                ')' | ']' => depth -= 1,
                _ => {}
            }
            depth == 0 && (*letter == ';' || *letter == '{' && !is_use)
        });
        let (head, body, after) = match end {
            Some((at, '{')) => {
                let end = at + closed(&rest[at..], '{', '}');
                (&rest[..at], &rest[at + 1..end - 1], &rest[end..])
            }
            Some((at, _)) => (&rest[..at], "", &rest[at + 1..]),
            None => (rest, "", ""),
        };
        let is_value = ["pub const ", "pub static "].iter().any(|kind| head.starts_with(kind));
        // A constant's value is not part of the API.
        let head = if is_value { head.split(" = ").next().unwrap_or_default() } else { head };
        let head = tidy(head);
        let attributes = std::mem::take(&mut attributes);
        if !head.is_empty() && !attributes.contains("cfg(test)") && !head.starts_with("macro_rules") {
            found.push(Item { attributes, head, body: body.to_owned() });
        }
        rest = after.trim_start();
    }
    found
}

/// The index just after the bracket that matches the first opening one.
fn closed(text: &str, open: char, close: char) -> usize {
    let mut depth = 0;
    let end = text.char_indices().find(|(_, letter)| {
        depth += i32::from(*letter == open) - i32::from(*letter == close);
        depth == 0 && *letter == close
    });
    end.map_or(text.len(), |(at, _)| at + 1)
}

fn without_attributes(text: &str) -> String {
    let mut left = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('#') {
        left += before;
        rest = &after[closed(after, '[', ']')..];
    }
    left + rest
}

/// Joins a declaration into one line, so that formatting does not matter.
fn tidy(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let line = line.replace("( ", "(").replace(", )", ")").replace(" )", ")");
    line.trim_end_matches(',').to_owned()
}

/// Removes comments, and masks punctuation in string and character literals so that the remaining brackets match.
fn bare(text: &str) -> String {
    let (mut out, mut letters) = (String::new(), text.chars().peekable());
    while let Some(letter) = letters.next() {
        match (letter, letters.peek().copied()) {
            ('/', Some('/')) => {
                letters.by_ref().find(|letter| *letter == '\n');
                out.push('\n');
            }
            ('"', _) => {
                out.push('"');
                while let Some(inner) = letters.next().filter(|inner| *inner != '"') {
                    if inner == '\\' {
                        letters.next();
                    }
                    out.push(if inner.is_alphanumeric() { inner } else { '_' });
                }
                out.push('"');
            }
            ('\'', Some(inner)) => {
                let mut ahead = letters.clone();
                ahead.next();
                // This is a character literal, not a lifetime.
                if inner == '\\' || ahead.next() == Some('\'') {
                    letters.next();
                    letters.by_ref().find(|letter| *letter == '\'');
                    out.push('_');
                } else {
                    out.push('\'');
                }
            }
            _ => out.push(letter),
        }
    }
    out
}

#[test]
fn multi_line_declarations_are_listed_on_one_line() {
    let source = r#"
        /// Not { this.
        #[cfg(feature = "x-y")]
        #[derive(Clone)]
        pub struct Open { pub a: Map<u8, u8>, #[doc = "}"] b: u8 }
        pub enum Which { /// One.
            One(u8), Two { why: String }, }
        impl<'a> Open {
            pub async fn ask(
                &self,
                how: impl Fn(u8) -> char,
            ) -> Result<(), Which> { '{'; "}" }
            fn own(&self) {}
        }
        impl From<Open> for String { fn from(_: Open) -> String { String::new() } }
        struct Hidden;
        impl Hidden { pub fn seen(&self) {} }
        impl From<Open> for Hidden { fn from(_: Open) -> Hidden { Hidden } }
        pub(crate) const NO: u8 = 1;
        pub const YES: [u8; 2] = [1; 2];
    "#;
    let sources = BTreeMap::from([("lib.rs".to_owned(), bare(source))]);
    let shown: Vec<String> = shown(&sources).into_iter().map(|one| one.text).collect();
    assert_eq!(
        shown,
        [
            "#[cfg(feature = \"x_y\")] #[derive(Clone)] pub struct Open { pub a: Map<u8, u8>, .. }",
            "impl From<Open> for String",
            "pub async fn ask(&self, how: impl Fn(u8) -> char) -> Result<(), Which>",
            "pub enum Which { One(u8), Two { why: String } }",
            "pub const YES: [u8; 2]",
        ]
    );
}
