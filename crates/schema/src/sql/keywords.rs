//! Matches keywords against the tokens of a statement.

use super::lexer::{Class, Token};

#[derive(Clone, Copy)]
pub(super) struct KeywordMatcher<'a>(pub(super) &'a [Token<'a>]);

impl<'a> KeywordMatcher<'a> {
    /// If the tokens start with `keywords`, returns the remaining tokens.
    pub(super) fn after(self, keywords: &[&str]) -> Option<KeywordMatcher<'a>> {
        let (head, rest) = self.0.split_at_checked(keywords.len())?;
        head.iter().zip(keywords).all(|(token, keyword)| token.is(keyword)).then_some(KeywordMatcher(rest))
    }

    pub(super) fn starts(self, keywords: &[&str]) -> bool {
        self.after(keywords).is_some()
    }

    /// If the first token is one of `choices`, returns the remaining tokens.
    pub(super) fn after_any(self, choices: &[&str]) -> Option<KeywordMatcher<'a>> {
        choices.iter().find_map(|choice| self.after(&[choice]))
    }

    /// Skips `keywords` if the tokens start with them.
    pub(super) fn skip(self, keywords: &[&str]) -> KeywordMatcher<'a> {
        self.after(keywords).unwrap_or(self)
    }

    pub(super) fn skip_any(self, choices: &[&str]) -> KeywordMatcher<'a> {
        self.after_any(choices).unwrap_or(self)
    }

    /// Returns the tokens after the first occurrence of `keywords`. A word after a dot is a name, not a keyword.
    pub(super) fn find(self, keywords: &[&str]) -> Option<KeywordMatcher<'a>> {
        (0..self.0.len())
            .filter(|at| *at == 0 || !self.0[at - 1].is("."))
            .find_map(|at| KeywordMatcher(&self.0[at..]).after(keywords))
    }

    pub(super) fn has(self, keywords: &[&str]) -> bool {
        self.find(keywords).is_some()
    }

    /// Reads the first token as a name or value, and also returns the remaining tokens.
    pub(super) fn value(self) -> Option<(String, KeywordMatcher<'a>)> {
        let (first, rest) = self.0.split_first()?;
        (first.class != Class::Symbol).then(|| (first.value(), KeywordMatcher(rest)))
    }

    /// The value in `SET [SESSION | LOCAL] name [TO | =] value`.
    pub(super) fn setting(self, name: &str) -> Option<KeywordMatcher<'a>> {
        let rest = self.after(&["set"])?.skip_any(&["session", "local"]).after(&[name])?;
        Some(rest.skip_any(&["to", "="]))
    }

    pub(super) fn creates_routine(self) -> bool {
        self.after(&["create"])
            .and_then(|rest| rest.skip(&["or", "replace"]).after_any(&["function", "procedure"]))
            .is_some()
    }
}
