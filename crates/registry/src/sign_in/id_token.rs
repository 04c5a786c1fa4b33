//! Verifies ID tokens (OpenID Connect Core 3.1.3.7) and logout tokens (Back-Channel Logout 2.6), and reads claims.

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse};
use jsonwebtoken::{AlgorithmFamily, DecodingKey, Validation, decode, decode_header};
use reeve_convert as convert;
use reeve_domain::access::identity::provider_session::Logout;
use reeve_domain::access::identity::sso;
use serde::Deserialize;
use serde_json::Value;

use super::Error;
use crate::config::Sso;

/// How far the provider's clock may differ from this node's clock.
const LEEWAY_S: u64 = 60;
const GROUPS_MAX: usize = 1_000;
const GROUP_BYTES_MAX: usize = 256;
const LOGOUT_EVENT: &str = "http://schemas.openid.net/event/backchannel-logout";

/// Verifies an ID token, and returns its claims. `keys` is the provider's JWKS document. `nonce` is the nonce that
/// Reeve sent when the sign-in began.
pub(super) fn verify(
    token: &str,
    keys: &Value,
    issuer: &str,
    client_id: &str,
    nonce: Option<&str>,
) -> Result<Value, Error> {
    let claims = verified_claims(token, keys, issuer, client_id).map_err(invalid)?;
    let is_shared = claims["aud"].as_array().is_some_and(|all| all.len() > 1);
    if (is_shared || !claims["azp"].is_null()) && claims["azp"].as_str() != Some(client_id) {
        return Err(invalid("was issued to another client"));
    }
    if nonce.is_some() && claims["nonce"].as_str() != nonce {
        return Err(invalid("belongs to another sign-in"));
    }
    match claims["sub"].as_str() {
        None | Some("") => Err(invalid("names no subject")),
        Some(_) => Ok(claims),
    }
}

/// Verifies a logout token that was issued to either of Reeve's two OAuth clients. The token needs no expiry time,
/// because a replay does no harm. A logout token ends only sessions that began before the token was issued.
pub(super) fn verify_logout(token: &str, keys: &Value, sso: &Sso) -> Result<Logout, Error> {
    let invalid = |why: &str| Error::Refused(format!("the logout token {why}"));
    let mut clients = vec![sso.client_id.as_str(), &sso.cli_client_id];
    clients.retain(|id| !id.is_empty());
    let claims = decode_claims(token, keys, &sso.issuer, &clients, &["iss", "aud"]).map_err(invalid)?;
    if !claims["events"][LOGOUT_EVENT].is_object() || !claims["nonce"].is_null() {
        return Err(invalid("is another kind of token"));
    }
    let hash = |name: &str| claims[name].as_str().map(|value| sso::subject(&sso.issuer, value));
    match (hash("sub"), hash("sid"), claims["iat"].as_u64()) {
        (None, None, _) | (.., None) => Err(invalid("lacks the claim iat, or both sub and sid")),
        (subject, sid, Some(issued_s)) => Ok(Logout { subject, sid, issued_s }),
    }
}

/// Checks a JWT's signature, issuer, audience and times. The error is a phrase such as "has expired", which the caller
/// appends to the token's name.
pub(super) fn verified_claims(
    token: &str,
    keys: &Value,
    issuer: &str,
    audience: &str,
) -> Result<Value, &'static str> {
    decode_claims(token, keys, issuer, &[audience], &["exp", "iss", "aud", "sub"])
}

fn decode_claims(
    token: &str,
    keys: &Value,
    issuer: &str,
    audiences: &[&str],
    required: &[&str],
) -> Result<Value, &'static str> {
    let header = decode_header(token).map_err(|_| "is malformed")?;
    if header.alg.family() == AlgorithmFamily::Hmac {
        return Err("is not signed with a public-key algorithm");
    }
    let mut validation = Validation::new(header.alg);
    validation.set_required_spec_claims(required);
    match issuer {
        // Google's tokens name the issuer with or without the scheme.
        "https://accounts.google.com" => validation.set_issuer(&[issuer, "accounts.google.com"]),
        _ => validation.set_issuer(&[issuer]),
    }
    validation.set_audience(audiences);
    validation.validate_nbf = true;
    validation.leeway = LEEWAY_S;

    let key = signing_key(keys, header.kid.as_deref());
    let key = key.ok_or("is signed with a key that the provider does not publish")?;
    let decoded = decode::<Value>(token, &key, &validation).map_err(|error| match error.kind() {
        ErrorKind::InvalidIssuer => "names another issuer",
        ErrorKind::InvalidAudience => "is for another audience",
        ErrorKind::ExpiredSignature => "has expired",
        ErrorKind::ImmatureSignature => "is not valid yet",
        ErrorKind::MissingRequiredClaim(_) => "lacks one of the claims exp, iss, aud and sub",
        _ => "has an invalid signature",
    })?;
    Ok(decoded.claims)
}

/// The key with this id in a JWKS document, or the first key if no id is given. Skips unknown key types (RFC 7517).
pub(super) fn signing_key(keys: &Value, id: Option<&str>) -> Option<DecodingKey> {
    let listed = keys["keys"].as_array().into_iter().flatten();
    listed
        .filter_map(|key| Jwk::deserialize(key).ok())
        .filter(|key| matches!(key.common.public_key_use, None | Some(PublicKeyUse::Signature)))
        // The JWT library parses P-521 keys, but cannot verify with them.
        .filter(|key| !matches!(&key.algorithm, AlgorithmParameters::EllipticCurve(ec) if ec.curve == EllipticCurve::P521))
        .filter(|key| id.is_none() || key.common.key_id.as_deref() == id)
        .find_map(|key| DecodingKey::from_jwk(&key).ok())
}

/// Looks up the claim `name`. If there is no such claim, treats `name` as a dotted path into nested objects. A key on
/// the path, such as a client id, may itself contain dots.
pub(super) fn claim<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    let nested =
        || name.match_indices('.').find_map(|(dot, _)| claim(claims.get(&name[..dot])?, &name[dot + 1..]));
    claims.get(name).filter(|value| !value.is_null()).or_else(nested)
}

/// The groups in a claim, sorted. An invalid group name is an error. If the group were skipped instead, the person
/// could evade a policy that applies to that group.
pub(super) fn groups(claim: &Value) -> Result<Vec<String>, Error> {
    let listed = claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice);
    let name = |group: &Value| {
        let name = group.as_str().filter(|name| convert::line("group", name, GROUP_BYTES_MAX).is_ok());
        name.map(str::to_owned)
    };
    let groups: Option<Vec<String>> = listed.iter().map(name).collect();
    let mut groups = groups.filter(|groups| groups.len() <= GROUPS_MAX).ok_or_else(|| {
        Error::Refused(format!(
            "the groups claim must list at most {GROUPS_MAX} names of at most {GROUP_BYTES_MAX} bytes"
        ))
    })?;
    groups.sort();
    groups.dedup();
    Ok(groups)
}

fn invalid(why: &str) -> Error {
    Error::Refused(format!("the ID token {why}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_groups_claim_is_found_by_name_or_path_and_invalid_groups_are_refused() {
        let claims = json!({
            "https://id.example/groups": "dba",
            "realm": {"roles": ["b", "a", "b"]},
            "resource_access": {"reeve.example": {"roles": ["c"]}},
            "mixed": ["a", 1],
            "odd": ["a\n"],
            "many": vec!["a"; GROUPS_MAX + 1],
        });
        let read = |name: &str| claim(&claims, name).map(|found| groups(found).ok().map(|all| all.join(" ")));
        assert_eq!(read("https://id.example/groups"), Some(Some("dba".to_owned())));
        assert_eq!(read("realm.roles"), Some(Some("a b".to_owned())));
        assert_eq!(read("resource_access.reeve.example.roles"), Some(Some("c".to_owned())));
        assert_eq!(read("realm.groups"), None);
        for refused in ["mixed", "odd", "many", "realm"] {
            assert_eq!(read(refused), Some(None), "{refused}");
        }
    }
}
