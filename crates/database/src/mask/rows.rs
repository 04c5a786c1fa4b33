//! Masks rows in the text format of `COPY`.

use std::borrow::Cow;

use reeve_domain::backup::mask::rules::Rule;

use super::TableMasker;
use crate::error::Error;

const NULL: &str = "\\N";

impl TableMasker {
    /// Masks complete rows, each of which must end in a line break. Returns the masked rows and their count.
    pub(crate) fn mask_rows(&self, rows: Vec<u8>) -> Result<(Vec<u8>, u64), Error> {
        let Some(columns) = &self.columns else {
            return Ok((Vec::new(), 0));
        };
        let count = memchr::memchr_iter(b'\n', &rows).count() as u64;
        if columns.iter().all(|column| column.rule == Rule::Keep) {
            return Ok((rows, count));
        }
        let damaged = || {
            let why = format!("a row of {} in the dump does not have the table's columns", self.table);
            Error::permanent("LOAD_FAILED", why)
        };
        let rows = String::from_utf8(rows).map_err(|_| damaged())?;
        let mut out = String::with_capacity(rows.len() + rows.len() / 4);
        let (mut fields, mut masked, mut start) = (Vec::new(), String::new(), 0);
        for end in memchr::memchr2_iter(b'\t', b'\n', rows.as_bytes()) {
            fields.push(&rows[start..end]);
            start = end + 1;
            if rows.as_bytes()[end] == b'\t' {
                continue;
            }
            if fields.len() != columns.len() {
                return Err(damaged());
            }
            for (column, field) in columns.iter().zip(&fields) {
                match &column.rule {
                    Rule::Keep => out.push_str(field),
                    rule if *rule == Rule::Null || *field == NULL => out.push_str(NULL),
                    _ => {
                        let subject = column.by.map(|by| fields[by]).filter(|subject| *subject != NULL);
                        masked.clear();
                        self.write(
                            column,
                            &unescape(field),
                            &unescape(subject.unwrap_or_default()),
                            &mut masked,
                        )?;
                        escape(&masked, &mut out);
                    }
                }
                out.push('\t');
            }
            out.pop();
            out.push('\n');
            fields.clear();
        }
        match fields.is_empty() && start == rows.len() {
            true => Ok((out.into_bytes(), count)),
            false => Err(damaged()),
        }
    }
}

/// Decodes a field's backslash escapes. Octal and hex escapes are not handled, because `COPY TO` never writes them.
fn unescape(field: &str) -> Cow<'_, str> {
    if !field.contains('\\') {
        return Cow::Borrowed(field);
    }
    let (mut text, mut chars) = (String::with_capacity(field.len()), field.chars());
    while let Some(c) = chars.next() {
        text.push(match (c == '\\').then(|| chars.next()).flatten() {
            Some('b') => '\u{8}',
            Some('f') => '\u{c}',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('t') => '\t',
            Some('v') => '\u{b}',
            escaped => escaped.unwrap_or(c),
        });
    }
    Cow::Owned(text)
}

fn escape(text: &str, out: &mut String) {
    if !text.bytes().any(|byte| byte == b'\\' || byte < b' ') {
        return out.push_str(text);
    }
    for c in text.chars() {
        match c {
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            c => out.push(c),
        }
    }
}
