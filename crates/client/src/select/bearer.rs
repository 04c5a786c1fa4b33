//! Reads and verifies the bearer token in `Authorization`.

use http::{HeaderMap, header::AUTHORIZATION};

use super::{InvalidToken, Kind, SelectorCandidate, Verify, only};
use crate::Refused;

/// Verifies the request's bearer token. An `Authorization` header with any other scheme counts as a missing token.
pub(super) fn read(
    headers: &HeaderMap,
    verify: &dyn Verify,
    wishes: &mut Vec<SelectorCandidate>,
) -> Result<(), Refused> {
    let value = only(headers, &AUTHORIZATION)?;
    let after = value.and_then(after_bearer).ok_or(Refused::TokenMissing)?;
    // Reject a malformed value instead of ignoring it, because another parser might accept it as a token.
    let token = after.strip_prefix(' ').map(|rest| rest.trim_matches(' '));
    let is_token = |token: &&str| !token.is_empty() && !token.contains(char::is_whitespace);
    let token = token.filter(is_token).ok_or(Refused::TokenInvalid(InvalidToken::Malformed))?;
    let (verified, alternatives) = verify.verify_all(token).map_err(Refused::TokenInvalid)?;
    wishes.push(SelectorCandidate {
        kind: Kind::Token,
        selector: verified.tenant.clone(),
        token: Some(verified),
        alternatives,
    });
    Ok(())
}

/// The text after the scheme, if the scheme is `Bearer`.
fn after_bearer(value: &str) -> Option<&str> {
    let is_letter = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c);
    let end = value.find(|c| !is_letter(c)).unwrap_or(value.len());
    let (scheme, after) = value.split_at(end);
    scheme.eq_ignore_ascii_case("bearer").then_some(after)
}
