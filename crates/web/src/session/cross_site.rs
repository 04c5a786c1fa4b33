//! Prevents CSRF by checking headers that browsers set and that pages cannot forge.
//!
//! `SameSite` alone is not enough: it treats other ports and sibling hosts as the same site.

use http::{HeaderMap, Method};

/// Whether a request is allowed. A request that changes something must come from the console's own pages. Other sites
/// may link to a page, but not fetch or embed it.
pub(super) fn is_allowed(method: &Method, headers: &HeaderMap, own_origin: &str) -> bool {
    let is_read = *method == Method::GET || *method == Method::HEAD;
    match (header(headers, "sec-fetch-site"), header(headers, "origin")) {
        (Some(b"same-origin"), _) => true,
        (Some(_), _) => is_read && matches!(header(headers, "sec-fetch-dest"), Some(b"document")),
        (None, Some(origin)) => origin == own_origin.as_bytes(),
        (None, None) => is_read,
    }
}

/// Whether the person opened a page or sent a form, as opposed to a script making a request.
pub(super) fn is_page_load(headers: &HeaderMap) -> bool {
    matches!(header(headers, "sec-fetch-mode"), None | Some(b"navigate"))
}

/// Whether another site started the request. The browser does not send the session cookie with such a request.
pub(super) fn is_from_other_site(headers: &HeaderMap) -> bool {
    matches!(header(headers, "sec-fetch-site"), Some(b"cross-site"))
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a [u8]> {
    headers.get(name).map(|value| value.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_sites_may_link_to_a_page_but_not_fetch_it_or_make_changes() {
        const OWN: &str = "https://reeve.example";
        for (method, site, dest, origin, expected) in [
            (Method::POST, "same-origin", "document", "null", true),
            (Method::POST, "", "", OWN, true),
            (Method::POST, "", "", "", false),
            (Method::POST, "", "", "null", false),
            (Method::POST, "", "", "https://reeve.example:8443", false),
            (Method::POST, "same-site", "document", OWN, false),
            (Method::DELETE, "cross-site", "empty", "https://other.example", false),
            (Method::GET, "none", "document", "", true),
            (Method::GET, "cross-site", "document", "", true),
            (Method::GET, "same-site", "iframe", "", false),
            (Method::GET, "cross-site", "script", "", false),
            (Method::GET, "", "", "https://other.example", false),
            (Method::HEAD, "", "", "", true),
        ] {
            let mut headers = HeaderMap::new();
            let given = [("sec-fetch-site", site), ("sec-fetch-dest", dest), ("origin", origin)];
            for (name, value) in given.into_iter().filter(|(_, value)| !value.is_empty()) {
                headers.insert(name, value.parse().unwrap());
            }
            assert_eq!(is_allowed(&method, &headers, OWN), expected, "{method} {headers:?}");
        }
    }
}
