//! Finds a password in libpq's password file, `~/.pgpass`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use zeroize::Zeroizing;

/// In libpq, a `localhost` line in the password file also matches the default socket folder. That default depends on
/// how libpq was built, so all of these folders count as the default.
const DEFAULT_SOCKET_FOLDERS: [&str; 3] = ["/var/run/postgresql", "/run/postgresql", "/tmp"];

/// The text of a password file.
pub struct PasswordFile(Zeroizing<String>);

/// The error for a password file that other users can access. libpq ignores such a file too.
#[derive(Debug, thiserror::Error)]
#[error("other users can access it")]
pub struct NotPrivate;

impl PasswordFile {
    /// A file that is missing or unreadable counts as empty.
    pub fn read(path: &Path) -> Result<PasswordFile, NotPrivate> {
        if fs::metadata(path).is_ok_and(|file| file.permissions().mode() & 0o077 != 0) {
            return Err(NotPrivate);
        }
        let bytes = Zeroizing::new(fs::read(path).unwrap_or_default());
        Ok(PasswordFile(Zeroizing::new(String::from_utf8_lossy(&bytes).into_owned())))
    }

    /// The password from the first line that matches these four values. A field of `*` matches any value.
    pub fn find(&self, host: &str, port: u16, database: &str, user: &str) -> Option<Zeroizing<String>> {
        let port = port.to_string();
        let is_default_socket = DEFAULT_SOCKET_FOLDERS.contains(&host);
        let matches = |field: &str, value: &str| field == "*" || field == value;
        let lines = self.0.trim_start_matches('\u{feff}').lines();
        lines.filter(|line| !line.starts_with('#')).find_map(|line| {
            let fields = fields(line);
            let [line_host, line_port, line_database, line_user, password, ..] = &fields[..] else {
                return None;
            };
            let is_match = (matches(line_host, host)
                || (is_default_socket && line_host.as_str() == "localhost"))
                && matches(line_port, &port)
                && matches(line_database, database)
                && matches(line_user, user);
            is_match.then(|| password.clone())
        })
    }
}

/// Splits a line at each colon that is not escaped with a backslash.
fn fields(line: &str) -> Vec<Zeroizing<String>> {
    let (mut fields, mut field) = (Vec::new(), Zeroizing::new(String::new()));
    let mut chars = line.chars();
    while let Some(next) = chars.next() {
        match next {
            ':' => fields.push(std::mem::take(&mut field)),
            '\\' => field.push(chars.next().unwrap_or('\\')),
            other => field.push(other),
        }
    }
    fields.push(field);
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_matching_line_is_used() {
        let text = "\u{feff}h:1:db:u:first\r\n#h:2:*:u:comment\nshort:line\nh:*:*:u:a\\:b\\\\\n\\:\\:1:*:*:*:six\n\
            localhost:*:d:*:socket\n";
        let file = PasswordFile(Zeroizing::new(text.to_owned()));
        for (host, port, database, user, expected) in [
            ("h", 1, "db", "u", Some("first")),
            ("h", 2, "db", "u", Some("a:b\\")),
            ("::1", 2, "db", "v", Some("six")),
            ("h", 1, "db", "v", None),
            ("/tmp", 1, "d", "v", Some("socket")),
            ("/tmp", 1, "other", "v", None),
            ("/srv", 1, "d", "v", None),
        ] {
            let found = file.find(host, port, database, user);
            assert_eq!(found.as_deref().map(String::as_str), expected, "{host}:{port}:{database}:{user}");
        }
    }
}
