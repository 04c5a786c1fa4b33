//! Parses tenant claims given on the command line. A claim is a slug, domain, header or subject that identifies a
//! tenant.

use reeve_client::Selector;
use reeve_client::v1::claim::Kind;
use reeve_convert as convert;
use reeve_domain::values::{Claim, Slug, WordError};

use crate::failure::Failure;

/// Like `Selector::parse`, but ignores surrounding spaces and accepts capital letters in a slug.
pub fn selector(text: &str) -> Result<Selector, Failure> {
    let text = text.trim();
    // Only header values and subjects are case-sensitive.
    match text.starts_with("header:") || text.starts_with("subject:") {
        true => Ok(Selector::parse(text)?),
        false => Ok(Selector::parse(&text.to_ascii_lowercase())?),
    }
}

pub fn parse(kind: Kind, text: &str) -> Result<Claim, WordError> {
    match kind {
        Kind::Domain => convert::domain(text).map(Claim::Domain),
        Kind::Header => Claim::header(text),
        Kind::Subject => Claim::subject(text),
        Kind::Slug | Kind::Unspecified => Slug::parse(text).map(Claim::Slug),
    }
}

pub fn kind(claim: &Claim) -> Kind {
    convert::claim(claim).kind()
}

/// The claims given with these flags. An error names the flag and the value.
pub fn from_flags(flags: [(&str, Kind, &Vec<String>); 3]) -> Result<Vec<Claim>, Failure> {
    let mut claims = Vec::new();
    for (flag, kind, texts) in flags {
        // Skip empty items, such as the item after a trailing comma. But if all items are empty, let parsing fail,
        // because the user probably passed an unset shell variable.
        let is_list = texts.iter().any(|text| !text.trim().is_empty());
        for text in texts.iter().map(|text| text.trim()) {
            if text.is_empty() && is_list {
                continue;
            }
            claims.push(parse(kind, text).map_err(|why| {
                Failure::usage(format!("invalid value {text:?} for {flag}"), why.to_string())
                    .fix("correct it; --help has examples")
            })?);
        }
    }
    Ok(claims)
}
