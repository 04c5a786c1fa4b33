//! Masks a JSON document with one rule per path. An object member that no path covers is removed, including its key.
//!
//! This module copies the document's text instead of parsing it into a tree, so that unmasked numbers keep all their
//! digits.

use std::collections::BTreeMap;

use reeve_domain::backup::mask::rules::{Paths, Rule};

use super::keyed::Key;
use super::noise::Capacity;
use super::types::{Kind, Type};
use super::{dates, write_value};

/// Bounds the recursion.
const DEPTH_MAX: usize = 100;

/// The paths of a rule, as a tree.
#[derive(Debug, Default)]
pub(super) struct Node {
    rule: Option<Rule>,
    members: BTreeMap<String, Node>,
}

struct Document<'a> {
    key: &'a Key,
    subject: &'a str,
    rest: &'a str,
    out: &'a mut String,
}

impl Node {
    pub(super) fn new(paths: &Paths) -> Node {
        let mut root = Node::default();
        for (path, rule) in paths {
            // Cut off very long paths, because masking never goes deeper than `DEPTH_MAX`.
            let keys = path.split('.').take(DEPTH_MAX + 2);
            let leaf = keys.fold(&mut root, |node, key| node.members.entry(key.to_owned()).or_default());
            leaf.rule = Some(rule.clone());
        }
        root
    }

    /// Appends the masked document to `out`. Returns `None` if `text` is not JSON, or is nested too deeply.
    pub(super) fn write(&self, key: &Key, text: &str, subject: &str, out: &mut String) -> Option<()> {
        let mut document = Document { key, subject, rest: text, out };
        document.value(self, 0)?;
        document.rest.trim().is_empty().then_some(())
    }
}

impl<'a> Document<'a> {
    fn value(&mut self, node: &Node, depth: usize) -> Option<()> {
        if depth > DEPTH_MAX {
            return None;
        }
        let first = self.token()?;
        match (first, &node.rule) {
            ("{" | "[", Some(Rule::Null | Rule::Constant(_))) => self.skip(first)?,
            ("{", _) => return self.object(node, depth),
            ("[", _) => return self.array(node, depth),
            ("}" | "]" | "," | ":", _) => return None,
            _ => {}
        }
        let rule = node.rule.as_ref().filter(|_| first != "null");
        let masked = rule.and_then(|rule| self.scalar(rule, first));
        self.out.push_str(masked.as_deref().unwrap_or("null"));
        Some(())
    }

    fn object(&mut self, node: &Node, depth: usize) -> Option<()> {
        self.out.push('{');
        let mut separator = "";
        while !self.takes('}') {
            let name = self.token()?;
            self.takes(':').then_some(())?;
            let decoded = serde_json::from_str::<String>(name).ok();
            match decoded.and_then(|name| node.members.get(&name)) {
                Some(member) => {
                    self.out.extend([separator, name, ": "]);
                    self.value(member, depth + 1)?;
                    separator = ", ";
                }
                None => {
                    let first = self.token()?;
                    self.skip(first)?;
                }
            }
            self.takes(',');
        }
        self.out.push('}');
        Some(())
    }

    fn array(&mut self, node: &Node, depth: usize) -> Option<()> {
        self.out.push('[');
        while !self.takes(']') {
            self.value(node, depth + 1)?;
            if self.takes(',') {
                self.out.push_str(", ");
            }
        }
        self.out.push(']');
        Some(())
    }

    /// Masks a scalar. Returns `None` if the value must become null, for example because the rule does not support its
    /// type.
    fn scalar(&self, rule: &Rule, token: &str) -> Option<String> {
        let is_string = token.starts_with('"');
        let quoted = |text: &str| serde_json::to_string(text).ok();
        let text = match rule {
            Rule::Keep => return Some(token.to_owned()),
            Rule::Constant(constant) if !is_string && is_literal(constant) => return Some(constant.clone()),
            Rule::Constant(constant) => return quoted(constant),
            _ if is_string => serde_json::from_str(token).ok()?,
            _ => token.to_owned(),
        };
        let kind = match (rule, is_string) {
            (Rule::Hash, false) => Kind::Integer,
            // Hash a UUID the same way as in a `uuid` column, so that joins with such a column still work.
            (Rule::Hash, true) if text.len() == 36 && uuid::Uuid::try_parse(&text).is_ok() => Kind::Uuid,
            (Rule::Hash | Rule::Fake(_), true) => Kind::Text,
            (Rule::Shift { .. }, true) if dates::is_iso(&text) => Kind::Date,
            (Rule::Noise { .. }, _) => Kind::Other,
            _ => return None,
        };
        let of_type = Type { kind, length: None, capacity: Some(Capacity::Unlimited), is_array: false };
        let mut masked = String::new();
        write_value(self.key, rule, &of_type, &text, self.subject, &mut masked)?;
        if is_string { quoted(&masked) } else { Some(masked) }
    }

    /// Skips the rest of the value that begins with `first`.
    fn skip(&mut self, first: &str) -> Option<()> {
        let step =
            |token: &str| i64::from(matches!(token, "{" | "[")) - i64::from(matches!(token, "}" | "]"));
        let mut depth = step(first);
        while depth > 0 {
            depth += step(self.token()?);
        }
        Some(())
    }

    fn takes(&mut self, sign: char) -> bool {
        let rest = self.rest.trim_start().strip_prefix(sign);
        rest.inspect(|rest| self.rest = rest).is_some()
    }

    /// The next token: a punctuation character, a string with its quotes, a number or a word.
    fn token(&mut self) -> Option<&'a str> {
        let rest = self.rest.trim_start();
        let is_sign = |c: char| matches!(c, '{' | '}' | '[' | ']' | ',' | ':');
        let length = match rest.chars().next()? {
            '"' => {
                let mut is_escaped = true;
                1 + rest.bytes().position(|byte| {
                    let is_end = byte == b'"' && !is_escaped;
                    is_escaped = byte == b'\\' && !is_escaped;
                    is_end
                })?
            }
            first if is_sign(first) => 1,
            _ => rest.find(|c: char| is_sign(c) || c.is_whitespace()).unwrap_or(rest.len()),
        };
        self.rest = &rest[length..];
        Some(&rest[..length])
    }
}

/// Whether `text` is a JSON value other than a string, such as `0`, `true` or `[]`.
fn is_literal(text: &str) -> bool {
    serde_json::from_str::<serde_json::Value>(text).is_ok_and(|value| !value.is_string())
}
