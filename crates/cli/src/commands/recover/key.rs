//! Reads the root key or the recovery key from a file. Extra whitespace is accepted, because a person may have pasted
//! the key.

use std::path::Path;

use reeve_keys::KeyFile;
use zeroize::Zeroizing;

use crate::failure::Failure;
use crate::files;

/// Reads the key, and returns it in the format of a registry node's key file.
pub(super) fn read(path: &Path) -> Result<Zeroizing<String>, Failure> {
    let pasted = Zeroizing::new(files::read_text(path)?);
    normalise(&pasted).ok_or_else(|| {
        let why = "it holds neither 64 hex digits nor a recovery key; a character may be missing or mistyped";
        Failure::usage(format!("{} is not a key", path.display()), why)
            .fix("give the root key that `reeve setup` printed, or the recovery key; not the CA's key")
    })
}

/// Reads the root key of a new cluster, which must be 64 hex digits.
pub(crate) fn read_root_key(path: &Path) -> Result<Zeroizing<String>, Failure> {
    let pasted = Zeroizing::new(files::read_text(path)?);
    let is_plain =
        |text: &Zeroizing<String>| KeyFile::parse(text).is_some_and(|file| file.plain_key().is_some());
    let key = normalise(&pasted).filter(is_plain).ok_or_else(|| {
        let why = "a new cluster needs 64 hex digits, and cannot use a recovery key";
        Failure::usage(format!("{} is not a root key", path.display()), why)
            .fix("create one with `openssl rand -hex 32`")
    })?;
    Ok(Zeroizing::new(key.trim().to_owned()))
}

/// Whether the text is a recovery key, which should be kept offline.
pub(super) fn is_recovery_key(text: &str) -> bool {
    KeyFile::parse(text).is_some_and(|file| file.recovery_key().is_some())
}

/// Removes extra spaces and line breaks, which a key may contain if it was copied from a password manager or from
/// paper.
fn normalise(pasted: &str) -> Option<Zeroizing<String>> {
    let digits: String = pasted.split_whitespace().collect();
    let mut lines = String::new();
    // Each line of a recovery key is an id and a key.
    for mut words in pasted.lines().filter(|line| !line.trim().starts_with('#')).map(str::split_whitespace) {
        if let Some(id) = words.next() {
            lines.extend([id, " "].into_iter().chain(words).chain(["\n"]));
        }
    }
    let is_hex = digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    let candidates =
        [format!("{}\n", if is_hex { digits.as_str() } else { pasted }), lines].map(Zeroizing::new);
    candidates.into_iter().find(|text| KeyFile::parse(text).is_some())
}

#[cfg(test)]
mod tests {
    use reeve_keys::RecoveryKey;

    use super::*;

    fn read_back(pasted: &str) -> Result<String, Failure> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), pasted).unwrap();
        read(file.path()).map(|text| text.as_str().to_owned())
    }

    #[test]
    fn a_pasted_root_key_may_have_spaces_line_breaks_and_a_bom() {
        let (half, plain) = ("0123 abcd ".repeat(4), "0123abcd".repeat(8));
        for pasted in [plain.clone(), format!("\u{feff} {half}\r\n{half}\r\n")] {
            assert_eq!(read_back(&pasted).unwrap(), format!("{plain}\n"));
        }
        assert!(!is_recovery_key(&plain));
        let refused = read_back(&plain[1..]).unwrap_err().to_string();
        assert!(refused.contains("is not a key") && !refused.contains("123abcd"), "{refused}");
    }

    #[test]
    fn a_pasted_recovery_key_may_have_spaces_in_its_lines() {
        let key = RecoveryKey::generate().unwrap();
        let text = KeyFile::with_only(&key);
        let (start, end) = text.split_at(text.len() - 9);
        let pasted = format!("{start} {end}").replace('\n', "\r\n").replace(' ', " \t");
        let read = read_back(&pasted).unwrap();
        assert!(is_recovery_key(&read));
        assert_eq!(KeyFile::parse(&read).unwrap().recovery_ids(), [key.id()]);
    }
}
