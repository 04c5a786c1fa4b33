//! Splits an authentication file into lines, fields and tokens, as PostgreSQL does.

/// One name or value.
#[derive(Clone, Debug, Default)]
pub(super) struct Token {
    /// As written, with its quotes.
    pub(super) raw: String,
    /// Without the quotes.
    pub(super) text: String,
}

impl Token {
    /// Whether the token is this keyword. Quotes make a keyword an ordinary name.
    pub(super) fn is_keyword(&self, keyword: &str) -> bool {
        !self.raw.starts_with('"') && self.text == keyword
    }

    /// The file that a token of the form `@file` names.
    pub(super) fn file(&self) -> Option<&str> {
        self.text.strip_prefix('@').filter(|name| !name.is_empty() && self.raw.starts_with('@'))
    }
}

/// Tokens that are joined by commas. A field is never empty.
pub(super) type Field = Vec<Token>;

/// The lines of a file. A backslash at the end of a line continues it, also inside quotes or a comment.
pub(super) fn joined(text: &str) -> Vec<String> {
    let (mut lines, mut line) = (Vec::new(), String::new());
    for part in text.lines().map(|part| part.trim_end_matches('\r')) {
        match part.strip_suffix('\\') {
            Some(start) => line.push_str(start),
            None => lines.push(std::mem::take(&mut line) + part),
        }
    }
    lines.extend(Some(line).filter(|line| !line.is_empty()));
    lines
}

/// The fields of a line, without its comment.
pub(super) fn fields(line: &str) -> Vec<Field> {
    let (mut fields, mut field, mut token) = (Vec::new(), Field::new(), Token::default());
    let (mut chars, mut is_quoted) = (line.chars().peekable(), false);
    while let Some(c) = chars.next() {
        match c {
            '"' if is_quoted && chars.next_if_eq(&'"').is_some() => {
                token.raw.push_str("\"\"");
                token.text.push('"');
            }
            '"' => {
                is_quoted = !is_quoted;
                token.raw.push(c);
            }
            '#' if !is_quoted => break,
            ' ' | '\t' | '\r' | ',' if token.raw.is_empty() => {}
            ',' if !is_quoted => field.push(std::mem::take(&mut token)),
            ' ' | '\t' | '\r' if !is_quoted => {
                field.push(std::mem::take(&mut token));
                fields.push(std::mem::take(&mut field));
            }
            _ => {
                token.raw.push(c);
                token.text.push(c);
            }
        }
    }
    if is_quoted {
        // The end of the line closes a quote. Write it, because other tokens may come to follow this one.
        token.raw.push('"');
    }
    field.extend(Some(token).filter(|token| !token.raw.is_empty()));
    fields.extend(Some(field).filter(|field| !field.is_empty()));
    fields
}

/// Writes fields as one line.
pub(super) fn render(fields: &[Field]) -> String {
    let field = |field: &Field| field.iter().map(|token| token.raw.as_str()).collect::<Vec<_>>().join(",");
    fields.iter().map(field).collect::<Vec<_>>().join(" ")
}
