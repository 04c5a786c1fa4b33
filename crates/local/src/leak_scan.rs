//! Searches a fleet's files for leaked passwords, tokens and private keys.
//!
//! The scan recognises secrets by their format, so it does not need to know their values. Passwords and token secrets
//! are 256 bits in base64url, and all private keys start with the same prefix.
//!
//! If `REEVE_LEAK_REPORT` names a file, each fleet is scanned when it is dropped, even if its test failed. The result
//! is appended to that file.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};

use reeve_client::JoinToken;

/// The length of a 256-bit secret in base64url.
const SECRET_CHARS: usize = 43;
/// To count as a secret, a string needs at least this many upper-case letters and at least this many lower-case
/// letters. Only one real secret in 50,000 has fewer.
const CASE_MIN: usize = 5;
/// The prefix of every P-256 private key in base64-encoded PKCS #8.
const KEY: &[u8] = b"MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEH";
/// MessagePack's `str 8` marker, which precedes a string that has a one-byte length.
const SHORT_TEXT: u8 = 0xd9;
/// A file is skipped if its name contains one of these strings. Either the file is meant to hold secrets, or it is a
/// disk image that contains such a file.
const HOMES: [&str; 4] = [".key", "token", "bootstrap.json", ".ext4"];

/// Searches these files and folders. The root key must be passed in, because it has no recognisable format.
pub fn search(paths: impl IntoIterator<Item = PathBuf>, root_key: Option<&str>) -> ScanResult {
    let mut search = ScanResult::default();
    paths.into_iter().for_each(|path| search.scan_path(&path, root_key));
    search
}

/// Runs a search and appends its result to the report, if `REEVE_LEAK_REPORT` is set.
pub fn report(search: impl FnOnce() -> ScanResult) {
    let Some(report) = std::env::var_os("REEVE_LEAK_REPORT") else {
        return;
    };
    let search = search();
    let lines = format!("searched {} {}\n{}", search.files, search.bytes, search.found);
    let report = OpenOptions::new().create(true).append(true).open(report);
    if let Err(error) = report.and_then(|mut report| report.write_all(lines.as_bytes())) {
        eprintln!("cannot write the leak report ({error}): {lines}");
    }
}

/// How much was scanned, and what was found.
#[derive(Debug, Default)]
pub struct ScanResult {
    files: usize,
    bytes: usize,
    /// One line for each file that contains a secret.
    pub found: String,
}

impl ScanResult {
    /// Scans a file or folder. A path that no longer exists is skipped.
    fn scan_path(&mut self, path: &Path, root_key: Option<&str>) {
        let Ok(about) = fs::symlink_metadata(path) else {
            return;
        };
        if about.is_dir() {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            return entries.for_each(|entry| self.scan_path(&entry.path(), root_key));
        }
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if !about.is_file() || HOMES.iter().any(|home| name.contains(home)) {
            return;
        }
        let bytes = fs::read(path).unwrap_or_default();
        self.files += 1;
        self.bytes += bytes.len();
        if let Some(at) = find(&bytes, root_key) {
            let thread = std::thread::current();
            let test = thread.name().unwrap_or_default();
            self.found += &format!("found {} at byte {at}, in {test}\n", path.display());
        }
    }
}

/// The offset of the first secret.
fn find(log: &[u8], root_key: Option<&str>) -> Option<usize> {
    let mut at = 0;
    while let Some(next) = log.get(at..at + SECRET_CHARS) {
        // Skip zeroed blocks quickly; they make up about half of database and log files.
        if log[at..].starts_with(&[0; 1024]) {
            at += 1024;
            continue;
        }
        // A secret cannot span a non-base64 byte. Jump past the last such byte in `next`, which skips many short
        // words at once.
        if let Some(gap) = next.iter().rposition(|byte| !is_letter(*byte)) {
            at += gap + 1;
            continue;
        }
        let letters = log[at..].iter().take_while(|byte| is_letter(**byte)).count();
        let (word, rest) = log[at..].split_at(letters);
        // Secrets never end in `=` padding. Base64 that does is part of a certificate or a SCRAM verifier. In a
        // database file, a page boundary may cut a verifier off from its final `=`. So also recognise a verifier by
        // the `=$` or `=:` that precedes each of its keys.
        let is_padded = rest.starts_with(b"=") || matches!(log[..at], [.., b'=', b'$' | b':']);
        let holds = |part: &[u8]| word.windows(part.len()).any(|window| window == part);
        let is_clear = (is_secret(word) || is_packed(word, log[..at].last())) && !is_padded;
        if is_clear || holds(KEY) || root_key.is_some_and(|key| holds(key.as_bytes())) {
            return Some(at);
        }
        at += letters;
    }
    None
}

/// Whether the byte is in the standard or the URL-safe base64 alphabet. If `+` and `/` were excluded, they would split
/// a certificate's line into fragments, and a fragment could be mistaken for a secret.
fn is_letter(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-_+/".contains(&byte)
}

/// Detects a secret inside MessagePack or protobuf data. `word` is a run of base64 characters.
///
/// Both formats put a length byte before a string. A secret's length is 43, which is also the ASCII code of the base64
/// character `+`. So `word` starts with `+`, and the byte before `word` is the `str 8` marker or a protobuf field tag.
/// `word` may continue after the secret, if the next bytes happen to be base64 characters.
fn is_packed(word: &[u8], before: Option<&u8>) -> bool {
    let is_tag = |byte: &u8| byte & 7 == 2 && *byte > b'\n' && !byte.is_ascii_graphic();
    let text = word.strip_prefix(b"+").and_then(|text| text.get(..SECRET_CHARS));
    before.is_some_and(|byte| *byte == SHORT_TEXT || is_tag(byte)) && text.is_some_and(is_secret)
}

fn is_secret(word: &[u8]) -> bool {
    if word.len() != SECRET_CHARS {
        return std::str::from_utf8(word).is_ok_and(|word| JoinToken::parse(word).is_ok());
    }
    let count = |kind: fn(&u8) -> bool| word.iter().filter(|byte| kind(byte)).count();
    // A name or part of a checksum may be as long as a secret, but it does not mix upper and lower case as much.
    let is_mixed = count(u8::is_ascii_lowercase).min(count(u8::is_ascii_uppercase)) >= CASE_MIN;
    // Exclude capitalized words joined by underscores, such as PostGIS's datum names. Fewer than one secret in 5,000
    // looks like that.
    let inner_capitals =
        word.windows(2).filter(|pair| pair[0].is_ascii_lowercase() && pair[1].is_ascii_uppercase());
    let is_name = count(|byte| *byte == b'_') >= inner_capitals.count() + 3;
    is_mixed && !is_name && count(u8::is_ascii_digit) > 0 && count(|byte| b"+/".contains(byte)) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "Qs3Ga7ZxV0DH-k2mB_9tLw4uYcN8eRj1oPf6iXhT5aE";

    #[test]
    fn secret_is_found_in_any_context() {
        let token = JoinToken::mint([7; 32]).unwrap();
        for (log, at) in [
            (SECRET.to_owned(), 0),
            (format!("a line\npassword={SECRET}\n"), 16),
            (format!(r#"{{"password":"{SECRET}"}}"#), 13),
            (format!("postgres://t_01_a:{SECRET}@db"), 18),
            (format!("a new node came with {token}"), 21),
            (reeve_client::KeyRequest::generate().unwrap().key_pem.to_string(), 28),
            (format!("root key {}", "1e".repeat(32)), 9),
            (format!("{}{SECRET}", "\0".repeat(2_040)), 2_040),
        ] {
            assert_eq!(find(log.as_bytes(), Some(&"1e".repeat(32))), Some(at), "{log}");
        }
    }

    #[test]
    fn length_prefixed_secret_is_found() {
        // The first case is a credential in protobuf. The second is a MessagePack list that holds a password and the
        // number 97, which is encoded as the letter `a`.
        for (before, behind) in [(&b"\x12"[..], &b"\x18\x01"[..]), (b"\x92\xd9", b"a")] {
            let packed = [before, &[SECRET.len() as u8], SECRET.as_bytes(), behind].concat();
            assert_eq!(find(&packed, None), Some(before.len()));
        }
    }

    #[test]
    fn other_text_of_the_same_length_is_not_a_secret() {
        for log in [
            String::new(),
            "a_name_that_is_as_long_as_a_secret_of_reeve".to_owned(),
            "A_Name_That_Is_As_Long_As_A_Secret_Of_2011X".to_owned(),
            format!("/{}", &SECRET[1..]),
            format!("{SECRET}="),
            format!("SCRAM-SHA-256$4096:c2FsdA==${SECRET}"),
            format!("{SECRET}+{SECRET}"),
            SECRET[1..].to_owned(),
            "0f".repeat(32),
        ] {
            assert_eq!(find(log.as_bytes(), Some(&"1e".repeat(32))), None, "{log}");
        }
    }

    #[test]
    fn files_meant_for_secrets_are_skipped_and_a_found_secret_is_not_printed() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("wal")).unwrap();
        for (name, text) in [("n1.log", "it starts"), ("token", SECRET), ("wal/000.wal", SECRET)] {
            fs::write(folder.path().join(name), text).unwrap();
        }
        let ScanResult { files, found, .. } = search([folder.path().to_owned()], None);
        assert_eq!((files, found.lines().count()), (2, 1), "{found}");
        assert!(found.contains("wal/000.wal at byte 0") && !found.contains(SECRET), "{found}");
    }
}
