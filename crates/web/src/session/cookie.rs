//! Reads and writes the cookies of sessions and sign-ins.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::HeaderMap;
use http::header::COOKIE;

/// A kind of cookie: its attributes, and its name without the `__Host-` prefix.
#[derive(Clone, Copy)]
pub(super) struct Kind {
    name: &'static str,
    attributes: &'static str,
}

/// Holds the session's secret. The cookie lasts until the browser closes. It needs no `Max-Age`, because the registry
/// expires the session.
pub(super) const SESSION: Kind = Kind { name: "reeve_session", attributes: "SameSite=Strict" };
/// Ties the identity provider's response to the browser that started the sign-in. The cookie is `Lax`, because the
/// provider redirects the browser back from another site, and a `Strict` cookie would not be sent.
pub(super) const SSO: Kind = Kind { name: "reeve_sso", attributes: "SameSite=Lax; Max-Age=600" };
/// Remembers the page that the user asked for. After the user signs in with a link from `reeve console`, the browser
/// is sent to that page.
pub(super) const DESTINATION: Kind = Kind { name: "reeve_next", attributes: "SameSite=Lax; Max-Age=600" };
/// Holds the reason why single sign-on failed. If the reason were in the URL, another site could make the sign-in page
/// show any text.
pub(super) const FAILURE: Kind = Kind { name: "reeve_failure", attributes: "SameSite=Lax; Max-Age=60" };
/// The size limit for all cookies of unfinished sign-ins together. nginx refuses a request whose cookies exceed 8 kB.
const FLOW_BYTES_MAX: usize = 3_000;

pub(super) struct Cookie {
    name: String,
    attributes: &'static str,
    secure: &'static str,
}

impl Cookie {
    /// The prefix `__Host-` keeps other hosts of the domain from setting the cookie. Browsers accept this prefix only
    /// over HTTPS.
    pub(super) fn new(kind: Kind, is_https: bool) -> Cookie {
        let (prefix, secure) = match is_https {
            true => ("__Host-", "; Secure"),
            false => ("", ""),
        };
        Cookie { name: format!("{prefix}{}", kind.name), attributes: kind.attributes, secure }
    }

    /// Each sign-in has a cookie of its own, named after its `state`, so that several tabs can sign in at once.
    pub(super) fn of_flow(self, state: &str) -> Cookie {
        let id: String = state.chars().filter(char::is_ascii_alphanumeric).take(12).collect();
        Cookie { name: format!("{}_{id}", self.name), ..self }
    }

    /// Returns `Set-Cookie` values that delete the oldest sign-in cookies, until the rest fit in `FLOW_BYTES_MAX`.
    /// This relies on browsers sending the oldest cookies first.
    pub(super) fn clear_old_flows(&self, headers: &HeaderMap) -> Vec<String> {
        let flows: Vec<_> = pairs(headers).filter(|(name, _)| name.starts_with(&self.name)).collect();
        let mut bytes = 0;
        let old = flows.into_iter().rev().skip_while(|(name, value)| {
            bytes += name.len() + value.len();
            bytes <= FLOW_BYTES_MAX
        });
        old.map(|(name, _)| Cookie { name: name.to_owned(), ..*self }.clear()).collect()
    }

    /// Like `set`, but encodes the value as base64, so that it can be any text.
    pub(super) fn set_text(&self, text: &str) -> String {
        self.set(&URL_SAFE_NO_PAD.encode(text))
    }

    /// Returns the text that `set_text` stored, or an empty string.
    pub(super) fn read_text(&self, headers: &HeaderMap) -> String {
        let bytes = self.read(headers).and_then(|value| URL_SAFE_NO_PAD.decode(value).ok());
        String::from_utf8(bytes.unwrap_or_default()).unwrap_or_default()
    }

    /// The cookie's value. If two cookies have this name, another host may have planted one of them, so both are
    /// ignored.
    pub(super) fn read(&self, headers: &HeaderMap) -> Option<String> {
        let mut values = pairs(headers).filter_map(|(name, value)| (name == self.name).then_some(value));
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

fn pairs(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    // Split as bytes, because another program's cookie on this host need not be ASCII.
    let lines = headers.get_all(COOKIE).into_iter();
    let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs.filter_map(|pair| std::str::from_utf8(pair).ok()?.trim().split_once('='))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abandoned_sign_ins_do_not_pile_up() {
        let line = format!("reeve_session=s; reeve_sso_old={0}; reeve_sso_new={0}", "a".repeat(2_000));
        let headers = HeaderMap::from_iter([(COOKIE, line.parse().unwrap())]);
        let cleared = Cookie::new(SSO, false).clear_old_flows(&headers);
        assert_eq!(cleared, [Cookie::new(SSO, false).of_flow("old").clear()]);
    }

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
    fn a_cookie_is_ignored_unless_its_exact_name_occurs_once() {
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
