//! Parses the claims that people type, including domains with non-ASCII letters.

use reeve_client::Selector;

use crate::fail::Failure;

/// Like `Selector::parse`, but an international domain becomes the `xn--` form that browsers send.
pub fn selector(text: &str) -> Result<Selector, Failure> {
    let domain = match text.split_once(':') {
        Some(("domain", domain)) => Some(domain),
        Some(("header" | "subject" | "slug", _)) => None,
        _ => text.contains('.').then_some(text),
    };
    let Some(domain) = domain.filter(|domain| !domain.is_ascii()) else {
        return Ok(Selector::parse(text)?);
    };
    let (name, port) = domain.split_at(domain.rfind(':').unwrap_or(domain.len()));
    let ascii = url::Host::parse(name).map_err(|error| {
        Failure::usage(format!("{domain:?} is not a valid domain"), error.to_string())
            .fix("check its spelling, or give its xn-- form")
    })?;
    Ok(Selector::domain(&format!("{ascii}{port}"))?)
}
