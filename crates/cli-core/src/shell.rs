//! Quotes words for a shell.

use std::ffi::OsStr;

/// Quotes a name or a path for a command that the user will paste into a shell.
pub fn shell_word(text: impl AsRef<OsStr>) -> String {
    let text = text.as_ref().to_string_lossy();
    // Quoting fails only for a zero byte, which no path or argument contains.
    shlex::try_quote(&text).map_or_else(|_| text.to_string(), |quoted| quoted.into_owned())
}
