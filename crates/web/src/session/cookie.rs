//! Reads and writes the cookies that hold secrets.

use http::HeaderMap;
use http::header::COOKIE;

/// A cookie's name without its prefix, and its attributes.
#[derive(Clone, Copy)]
pub(super) struct Kind {
    name: &'static str,
    attributes: &'static str,
}

/// Holds the session until the browser closes. The registry enforces the time limits.
pub(super) const SESSION: Kind = Kind {
    name: "reeve_session",
    attributes: "SameSite=Strict",
};
/// Ties the identity provider's answer to the browser that asked. `Lax`, because that answer comes from another site.
pub(super) const SSO: Kind = Kind {
    name: "reeve_sso",
    attributes: "SameSite=Lax; Max-Age=600",
};

pub(super) struct Cookie {
    name: String,
    attributes: &'static str,
    secure: &'static str,
}

impl Cookie {
    /// The prefix `__Host-` keeps other hosts of the domain from setting the cookie. Browsers accept it only over HTTPS.
    pub(super) fn new(kind: Kind, is_https: bool) -> Cookie {
        let (prefix, secure) = match is_https {
            true => ("__Host-", "; Secure"),
            false => ("", ""),
        };
        Cookie {
            name: format!("{prefix}{}", kind.name),
            attributes: kind.attributes,
            secure,
        }
    }

    /// The cookie's value. If the name occurs twice, one of them was planted, and neither counts.
    pub(super) fn read(&self, headers: &HeaderMap) -> Option<String> {
        // Bytes, because another program's cookie on this host need not be ASCII.
        let lines = headers.get_all(COOKIE).into_iter();
        let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        let mut values = pairs.filter_map(|pair| {
            let (name, value) = std::str::from_utf8(pair).ok()?.trim().split_once('=')?;
            (name == self.name).then_some(value)
        });
        let value = values.next().filter(|value| !value.is_empty())?;
        values.next().is_none().then(|| value.to_owned())
    }

    /// The value of a `Set-Cookie` header.
    pub(super) fn set(&self, value: &str) -> String {
        let (name, attributes, secure) = (&self.name, self.attributes, self.secure);
        format!("{name}={value}; Path=/; HttpOnly; {attributes}{secure}")
    }

    /// The value of a `Set-Cookie` header that deletes the cookie.
    pub(super) fn clear(&self) -> String {
        format!("{}=; Path=/; HttpOnly; Max-Age=0{}", self.name, self.secure)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn over_https_the_cookie_is_bound_to_the_host() {
        assert_eq!(
            Cookie::new(SESSION, true).set("s"),
            "__Host-reeve_session=s; Path=/; HttpOnly; SameSite=Strict; Secure"
        );
        assert_eq!(
            Cookie::new(SSO, false).set("s"),
            "reeve_sso=s; Path=/; HttpOnly; SameSite=Lax; Max-Age=600"
        );
    }

    #[test]
    fn only_one_cookie_of_the_exact_name_is_read() {
        for (line, expected) in [
            ("a=é; __Host-reeve_session=s; b", Some("s")),
            ("reeve_session=s", None),
            ("__Host-reeve_session=", None),
            ("__Host-reeve_session=s; __Host-reeve_session=t", None),
        ] {
            let value = http::HeaderValue::from_bytes(line.as_bytes()).unwrap();
            let headers = HeaderMap::from_iter([(COOKIE, value)]);
            let read = Cookie::new(SESSION, true).read(&headers);
            assert_eq!(read.as_deref(), expected, "{line}");
        }
    }
}
