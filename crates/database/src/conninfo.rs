//! Splits a PostgreSQL connection string into libpq's parameters. Each caller decides which of them it supports.
//!
//! Errors never quote the connection string, because it may contain a password.

use std::net::Ipv6Addr;

use percent_encoding::percent_decode_str;

const SCHEMES: [&str; 2] = ["postgres", "postgresql"];
/// The query parameters whose values may contain an unencoded `@`.
///
/// The parser refuses an `@` in any other parameter, or in the URL's address or path. Such an `@` suggests that the
/// password was not percent-encoded, and that the URL was split in the wrong place.
const MAY_HOLD_AT: [&str; 11] = [
    "application_name",
    "dbname",
    "fallback_application_name",
    "host",
    "options",
    "passfile",
    "password",
    "sslcert",
    "sslkey",
    "sslrootcert",
    "user",
];

/// The parameters of a connection string. It has no `Debug`, because it may hold a password.
pub struct ConnInfo {
    /// Decoded names and values, in the order of the string. A URL's parts have libpq's names, such as `dbname`.
    ///
    /// An item without `=` is stored as a value with an empty name. Do not show an unknown name in a message, because
    /// it may be a fragment of a password.
    pub parameters: Vec<(String, String)>,
    /// Whether the string begins with a scheme.
    pub is_url: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("it does not begin with postgres:// or postgresql://")]
    Scheme,
    #[error("it has an @ in its host, database or parameters")]
    At,
    #[error("it has a % that does not encode a character")]
    Percent,
    #[error("it names several hosts")]
    SeveralHosts,
    #[error("its IPv6 address is not in brackets")]
    Brackets,
    #[error("one of its parameters has no value")]
    NoValue,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Syntax {
    Libpq,
    /// Also accepts the forms that users paste from hosting providers' consoles.
    Lenient,
}

impl ConnInfo {
    /// Parses a URL, a JDBC URL, `[USER@]HOST[:PORT]`, or `host=… user=…`.
    ///
    /// Unlike libpq, it accepts surrounding quotes, upper case, and an unencoded `@` or `%` in the user or password.
    pub fn parse(text: &str) -> Result<ConnInfo, Error> {
        let text = unquote(text.trim());
        let is_keywords = text.find(['=', ':', '?', '@']).is_some_and(|at| text[at..].starts_with('='));
        if !is_keywords {
            return parse_url(text, Syntax::Lenient);
        }
        let pairs = text.split_whitespace().map(|word| word.split_once('=').unwrap_or(("", word)));
        let pairs = pairs.map(|(name, value)| (name.to_ascii_lowercase(), unquote(value).to_owned()));
        Ok(ConnInfo { parameters: pairs.collect(), is_url: false })
    }

    /// Parses a URL, and refuses any form that libpq would refuse or read differently. Use this function if the URL is
    /// also passed to a program such as `pg_dump`.
    pub fn parse_libpq_url(text: &str) -> Result<ConnInfo, Error> {
        parse_url(text, Syntax::Libpq)
    }

    /// Removes every occurrence of a parameter, and returns the last value. Returns `None` if that value is empty.
    pub fn take(&mut self, name: &str) -> Option<String> {
        let last = self.parameters.iter().rfind(|(known, _)| known == name).map(|(_, value)| value.clone());
        self.parameters.retain(|(known, _)| known != name);
        last.filter(|value| !value.is_empty())
    }
}

impl Syntax {
    /// Returns `error` unless the syntax is lenient. Call it for input that libpq would refuse or read differently.
    fn tolerate(self, error: Error) -> Result<(), Error> {
        match self {
            Syntax::Libpq => Err(error),
            Syntax::Lenient => Ok(()),
        }
    }
}

fn parse_url(text: &str, syntax: Syntax) -> Result<ConnInfo, Error> {
    let (rest, is_url) = strip_scheme(text, syntax)?;
    let (login, rest) = split_login(rest, syntax)?;
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let words = || query.split('&').filter(|word| !word.is_empty());
    // A stray `@` suggests an unencoded password. Refuse it, or later messages would show part of the password as the
    // host, the database or a parameter.
    if rest.contains('@') || words().any(|word| word.contains('@') && !may_hold_at(word)) {
        return Err(Error::At);
    }
    let (address, database) = rest.split_once('/').unwrap_or((rest, ""));
    let (host, port) = split_address(address, syntax)?;

    let mut parameters = Vec::new();
    let parts =
        [("host", host), ("port", port), ("user", user), ("password", password), ("dbname", database)];
    for (name, value) in parts.into_iter().filter(|(_, value)| !value.is_empty()) {
        parameters.push((name.to_owned(), decode(value, syntax)?));
    }
    for word in words() {
        let (name, value) = match word.split_once('=') {
            Some(("ssl", "true")) => ("sslmode", "require"),
            Some(pair) => pair,
            None => {
                syntax.tolerate(Error::NoValue)?;
                ("", word)
            }
        };
        let mut name = decode(name, syntax)?;
        if syntax == Syntax::Lenient {
            name.make_ascii_lowercase();
        }
        parameters.push((name, decode(value, syntax)?));
    }
    Ok(ConnInfo { parameters, is_url })
}

/// The text after the scheme, and whether there is a scheme.
fn strip_scheme(text: &str, syntax: Syntax) -> Result<(&str, bool), Error> {
    let Some((scheme, rest)) = text.split_once("://") else {
        syntax.tolerate(Error::Scheme)?;
        return Ok((text, false));
    };
    if !SCHEMES.contains(&scheme) {
        syntax.tolerate(Error::Scheme)?;
        let scheme = scheme.to_ascii_lowercase();
        if !SCHEMES.contains(&scheme.as_str()) && scheme != "jdbc:postgresql" {
            return Err(Error::Scheme);
        }
    }
    Ok((rest, true))
}

/// Splits off `USER[:PASSWORD]`. In libpq, that part ends at the first `@` before any slash.
fn split_login(text: &str, syntax: Syntax) -> Result<(&str, &str), Error> {
    let Some((login, rest)) = text.split_once('@').filter(|(login, _)| !login.contains('/')) else {
        return Ok(("", text));
    };
    // In `HOST?user=name@server`, the `@` belongs to a parameter, so the text before it is not a login.
    let query = login.split_once('?').map_or("", |(_, query)| query);
    if query.rsplit('&').next().is_some_and(may_hold_at) {
        syntax.tolerate(Error::At)?;
        return Ok(("", text));
    }
    // Azure's user names have the form `name@server`, and users often paste them without encoding the `@`.
    let address = &rest[..rest.find(['/', '?']).unwrap_or(rest.len())];
    let Some(at) = address.rfind('@') else {
        return Ok((login, rest));
    };
    syntax.tolerate(Error::At)?;
    Ok((&text[..login.len() + 1 + at], &rest[at + 1..]))
}

fn may_hold_at(parameter: &str) -> bool {
    let name = parameter.split_once('=').map_or("", |(name, _)| name);
    MAY_HOLD_AT.iter().any(|known| known.eq_ignore_ascii_case(name))
}

/// The host without brackets, and the port.
fn split_address(address: &str, syntax: Syntax) -> Result<(&str, &str), Error> {
    if address.contains(',') {
        return Err(Error::SeveralHosts);
    }
    if address.parse::<Ipv6Addr>().is_ok() {
        syntax.tolerate(Error::Brackets)?;
        return Ok((address, ""));
    }
    Ok(match address.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, port)) => (host, port.strip_prefix(':').unwrap_or(port)),
        None => address.split_once(':').unwrap_or((address, "")),
    })
}

fn decode(text: &str, syntax: Syntax) -> Result<String, Error> {
    let is_code = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !text.split('%').skip(1).all(is_code) {
        syntax.tolerate(Error::Percent)?;
    }
    match percent_decode_str(text).decode_utf8() {
        Ok(decoded) if !decoded.contains('\0') => Ok(decoded.into_owned()),
        _ => Err(Error::Percent),
    }
}

fn unquote(text: &str) -> &str {
    let inside = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    inside('\'').or_else(|| inside('"')).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(parsed: Result<ConnInfo, Error>) -> Result<String, Error> {
        let pairs: Vec<_> =
            parsed?.parameters.iter().map(|(name, value)| format!("{name}={value}")).collect();
        Ok(pairs.join(" "))
    }

    #[test]
    fn urls_are_read_as_libpq_reads_them() {
        for (text, expected) in [
            ("postgresql://", ""),
            ("postgresql://a:b@db.example:6/d", "host=db.example port=6 user=a password=b dbname=d"),
            ("postgres://a%40x:p%2F#?+@[::1]:6/d%20e", "host=::1 port=6 user=a@x password=p/#?+ dbname=d e"),
            ("postgres://u:12?secret=1@h", "host=h user=u password=12?secret=1"),
            ("postgres://a@%2Frun%2Fpg", "host=/run/pg user=a"),
            (
                "postgres:///d?host=/run/pg&user=a@x&password=b+c",
                "dbname=d host=/run/pg user=a@x password=b+c",
            ),
            ("postgres://h?ssl=true&%70ort=1&", "host=h sslmode=require port=1"),
        ] {
            assert_eq!(shown(ConnInfo::parse_libpq_url(text)), Ok(expected.to_owned()), "{text}");
            assert_eq!(shown(ConnInfo::parse(text)), Ok(expected.to_owned()), "{text}");
        }
    }

    #[test]
    fn pasted_forms_are_accepted_only_by_the_lenient_parser() {
        for (text, expected, error) in [
            (" 'PostgreSQL://Admin:@DB./' ", "host=DB. user=Admin", Error::Scheme),
            ("jdbc:postgresql://db:1/d?User=a@srv", "host=db port=1 dbname=d user=a@srv", Error::Scheme),
            ("admin@10.0.0.7", "host=10.0.0.7 user=admin", Error::Scheme),
            ("Host=db user='a@srv'", "host=db user=a@srv", Error::Scheme),
            ("postgres://a+b@srv@h:1", "host=h port=1 user=a+b@srv", Error::At),
            ("postgres://u:x@secret#1@h", "host=h user=u password=x@secret#1", Error::At),
            ("postgres://h:1?ssl=true&user=a@srv", "host=h port=1 sslmode=require user=a@srv", Error::At),
            ("postgres://u:5%zz@h", "host=h user=u password=5%zz", Error::Percent),
            ("postgres://fd00::1", "host=fd00::1", Error::Brackets),
            ("postgres://h?word", "host=h =word", Error::NoValue),
        ] {
            assert_eq!(shown(ConnInfo::parse(text)), Ok(expected.to_owned()), "{text}");
            assert_eq!(shown(ConnInfo::parse_libpq_url(text)), Err(error), "{text}");
        }
    }

    #[test]
    fn malformed_urls_are_refused() {
        for (text, error) in [
            ("mysql://u:secret@h", Error::Scheme),
            ("postgres://u:12/secret@h", Error::At),
            ("postgres://u:x@secret?y=1@h", Error::At),
            ("postgres://u:%ff@h", Error::Percent),
            ("postgres://u:%00@h", Error::Percent),
            ("postgres://u@a:1,b:2", Error::SeveralHosts),
        ] {
            assert_eq!(shown(ConnInfo::parse(text)), Err(error), "{text}");
            assert_eq!(shown(ConnInfo::parse_libpq_url(text)), Err(error), "{text}");
        }
    }

    #[test]
    fn a_repeated_parameter_has_its_last_value() {
        let mut info = ConnInfo::parse("postgres://u@a?host=b&user=").unwrap();
        assert_eq!(info.take("host").as_deref(), Some("b"));
        assert_eq!(info.take("user"), None);
        assert!(info.parameters.is_empty());
    }
}
