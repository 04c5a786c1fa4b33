//! Atlas's rules for one file: its version and its directives.

use base64::prelude::{BASE64_STANDARD, Engine};
use sha2::{Digest, Sha256};

use crate::File;

pub(crate) const SUM: &str = "atlas.sum";

/// Splits a file name (without `.sql`) into its version and its description. Versions sort as text.
pub(crate) fn parts(name: &str) -> (&str, &str) {
    name.split_once('_').unwrap_or((name, ""))
}

/// The argument of `-- atlas:NAME` among the comments that begin the file.
pub(crate) fn directive<'a>(file: &'a File, name: &str) -> Option<&'a str> {
    let mut comments = file.text().ok()?.lines().map_while(|line| line.strip_prefix("--"));
    comments.find_map(|comment| {
        let rest = comment.trim().strip_prefix("atlas:")?;
        let (found, argument) = rest.split_once(' ').unwrap_or((rest, ""));
        (found == name).then_some(argument.trim())
    })
}

/// Whether the file has the `checkpoint` directive. Atlas applies a directive to the whole file only if an empty line
/// follows the leading comments, so this function checks for that line too.
pub(crate) fn is_checkpoint(file: &File) -> bool {
    let next = file.text().unwrap_or_default().lines().find(|line| !line.starts_with("--"));
    directive(file, "checkpoint").is_some() && next.is_none_or(|line| line.trim().is_empty())
}

pub(crate) fn encode(hash: Sha256) -> String {
    BASE64_STANDARD.encode(hash.finalize())
}
