//! Finds the account's password where psql would: in the URL, `PGPASSWORD` or `~/.pgpass`, or by asking.

use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use zeroize::Zeroizing;

use super::url::ServerUrl;
use crate::failure::{Exit, Failure};

pub(super) fn find(url: &ServerUrl) -> Result<Zeroizing<String>, Failure> {
    if let Some(password) = url.password.clone().or_else(|| from_file(url)) {
        return Ok(password);
    }
    if !io::stdin().is_terminal() {
        let failure = Failure::new(Exit::Auth, format!("{url} needs a password"), "");
        return Err(failure.fix("set PGPASSWORD, add a line to ~/.pgpass, or run this on a terminal"));
    }
    prompt(url).map_err(|error| Failure::error("the password cannot be read", error.to_string()))
}

fn from_file(url: &ServerUrl) -> Option<Zeroizing<String>> {
    let named = std::env::var_os("PGPASSFILE").map(PathBuf::from);
    let path = named.or_else(|| Some(std::env::home_dir()?.join(".pgpass")))?;
    if path.metadata().ok()?.permissions().mode() & 0o077 != 0 {
        say!(
            "  warning: {} is ignored, because other users can access it; give it the mode 0600",
            path.display()
        );
        return None;
    }
    let text = Zeroizing::new(std::fs::read_to_string(&path).ok()?);
    let port = url.port.to_string();
    let mut databases = url.database.as_deref().into_iter().chain([super::server::DATABASE]);
    databases.find_map(|database| look_up(&text, [&url.host, &port, database, &url.user]))
}

/// The password of the first line whose four fields are these, or `*`.
fn look_up(text: &str, wanted: [&str; 4]) -> Option<Zeroizing<String>> {
    let lines = text.trim_start_matches('\u{feff}').lines();
    lines.filter(|line| !line.starts_with('#')).find_map(|line| {
        let fields = fields(line);
        let password = fields.get(wanted.len())?;
        let mut pairs = fields.iter().zip(wanted);
        let is_match = pairs.all(|(field, wanted)| field.as_str() == "*" || field.as_str() == wanted);
        is_match.then(|| password.clone())
    })
}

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

fn prompt(url: &ServerUrl) -> io::Result<Zeroizing<String>> {
    let stdin = io::stdin();
    let before = tcgetattr(&stdin)?;
    let mut hidden = before.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    hidden.local_modes.insert(LocalModes::ECHONL);
    tcsetattr(&stdin, OptionalActions::Now, &hidden)?;
    let mut line = Zeroizing::new(String::new());
    let read = write!(io::stderr(), "Password for {url}: ").and_then(|()| stdin.read_line(&mut line));
    tcsetattr(&stdin, OptionalActions::Now, &before)?;
    read?;
    Ok(Zeroizing::new(line.trim_end_matches(['\r', '\n']).to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_matching_line_of_a_password_file_counts() {
        let text =
            "\u{feff}h:1:db:u:first\r\n#h:2:*:u:comment\nshort:line\nh:*:*:u:a\\:b\\\\\n\\:\\:1:*:*:*:six\n";
        for (wanted, expected) in [
            (["h", "1", "db", "u"], Some("first")),
            (["h", "2", "db", "u"], Some("a:b\\")),
            (["::1", "2", "db", "v"], Some("six")),
            (["h", "1", "db", "v"], None),
        ] {
            let found = look_up(text, wanted);
            assert_eq!(found.as_deref().map(String::as_str), expected, "{wanted:?}");
        }
    }
}
