//! Verifies signed tokens (JWT) and reads the tenant from their claims.
//!
//! ```text
//! token ─► size, type ─► find issuer ─► find key and its algorithm ─► signature ─► exp, nbf, iss, aud ─► tenant
//! ```
//! Issuers and keys are configured in advance: a token cannot trigger a key fetch or choose the algorithm. Symmetric
//! keys are rejected, because any service that holds a symmetric key could also use it to sign tokens.

mod claims;
mod keys;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc};

use arc_swap::ArcSwap;
use jsonwebtoken::{
    Validation, crypto::aws_lc, dangerous::insecure_decode_claims, decode, decode_header, errors::ErrorKind,
};

use self::{claims::Claims, keys::KeySet};
pub use crate::select::{InvalidToken, Verified, Verify};
use crate::{Error, Selector};

/// The maximum token size. For comparison, Microsoft Entra lists up to 200 user groups in a token, and such a token is
/// about 12 KiB.
pub const BYTES_MAX: usize = 64 * 1024;
/// The tolerated difference between an issuer's clock and the local clock, in seconds.
const LEEWAY_S: u64 = 30;

/// Verifies tokens from the configured issuers. All clones share the same keys.
///
/// ```
/// use reeve_client::{select::Select, token::{InvalidToken, Issuer, TenantClaim, Tokens, Verify}};
///
/// # fn main() -> Result<(), reeve_client::Error> {
/// let jwks = r#"{ "keys": [{
///     "kty": "EC", "crv": "P-256", "kid": "2026-11",
///     "x": "MKBCTNIcKUSDii11ySs3526iDZ8AiTo7Tu6KPAqv7D4",
///     "y": "4Etl6SRW2YiLUrN5vfvVHuhp7x8PxltmWWlbbM4IFyM"
/// }] }"#;
/// let issuer = Issuer {
///     name: "https://id.example".to_owned(),
///     audience: "ehr".to_owned(),
///     tenant: TenantClaim::OfIssuer("tid".to_owned()),
/// };
/// let tokens = Tokens::default().issuer(issuer, jwks)?;
/// assert_eq!(tokens.verify("no.token.atall").unwrap_err(), InvalidToken::Malformed);
///
/// // Require the request's host and its token to name the same tenant.
/// let select = Select::domain().and(Select::token(tokens.clone()));
/// // When the issuer rotates its keys, replace them. The layer then uses the new ones.
/// tokens.replace_keys("https://id.example", jwks)?;
/// # let _ = select;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Default)]
pub struct Tokens {
    issuers: Arc<BTreeMap<String, TrustedIssuer>>,
}

/// An identity provider that signs tokens.
#[derive(Clone, Debug)]
pub struct Issuer {
    /// The required value of `iss`.
    pub name: String,
    /// The value that `aud` must contain. Use this service's name. Never use an OAuth client id: an ID token has the
    /// client id as its audience, so ID tokens would then be accepted as access tokens.
    pub audience: String,
    /// The claim that identifies the tenant.
    pub tenant: TenantClaim,
}

/// Which of a token's claims names its tenant.
///
/// For each issuer, all services must read the same claim. The registry maps `issuer|value` to a tenant, and does not
/// record which claim the value came from. For example, suppose that tenants are registered by `tid`, but one service
/// reads `sub`. If a user's `sub` happens to equal a tenant's `tid`, that service routes the user to that tenant.
///
/// The claim may be a string or an array. It may also be a map from tenant names to objects, like Keycloak's
/// `organization`. For a nested claim, give its path, such as `active_organization.id`. A token that names several
/// tenants is accepted only when the request's domain or header selects one of them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TenantClaim {
    /// Each subject is a tenant. `iss` and `sub` are passed to [`Selector::subject`].
    Subject,
    /// This claim holds the issuer's own name for the tenant. `iss` and that name are passed to [`Selector::subject`].
    OfIssuer(String),
    /// This claim holds the tenant's slug. The issuer can then name any tenant, so use this variant only for an issuer
    /// that you trust for all tenants.
    Slug(String),
}

#[derive(Clone)]
struct TrustedIssuer {
    issuer: Issuer,
    keys: Arc<ArcSwap<KeySet>>,
}

impl Tokens {
    /// Trusts this issuer. `jwks` is the text of the JWKS document with its public keys.
    pub fn issuer(mut self, issuer: Issuer, jwks: &str) -> Result<Tokens, Error> {
        // This fails if the program has already installed a crypto provider. That provider works too, so ignore the
        // error.
        let _ = aws_lc::DEFAULT_PROVIDER.install_default();
        let keys = Arc::new(ArcSwap::from_pointee(KeySet::parse(jwks)?));
        let name = issuer.name.clone();
        let invalid = |why: &str| Error::Invalid { what: "issuer", why: format!("{name:?} {why}") };
        // `|` separates the issuer from the tenant's name in a subject selector.
        if name.is_empty() || name.contains('|') || name.contains(char::is_whitespace) {
            return Err(invalid("is not a valid issuer name"));
        }
        if self.issuers.contains_key(&name) {
            return Err(invalid("is already configured; use replace_keys to change its keys"));
        }
        Arc::make_mut(&mut self.issuers).insert(name, TrustedIssuer { issuer, keys });
        Ok(self)
    }

    /// Replaces an issuer's keys. If the new ones are invalid, the old ones are kept.
    pub fn replace_keys(&self, issuer: &str, jwks: &str) -> Result<(), Error> {
        let known = self
            .issuers
            .get(issuer)
            .ok_or_else(|| Error::Invalid { what: "issuer", why: format!("{issuer} is not known") })?;
        known.keys.store(Arc::new(KeySet::parse(jwks)?));
        Ok(())
    }
}

impl Verify for Tokens {
    fn verify(&self, token: &str) -> Result<Verified, InvalidToken> {
        let (verified, others) = self.verify_all(token)?;
        others.is_empty().then_some(verified).ok_or(InvalidToken::SeveralTenants)
    }

    fn verify_all(&self, token: &str) -> Result<(Verified, Vec<Selector>), InvalidToken> {
        if token.len() > BYTES_MAX {
            return Err(InvalidToken::TooLong);
        }
        let header = decode_header(token).map_err(|e| why(&e))?;
        if header.crit.is_some() {
            return Err(InvalidToken::Critical);
        }
        if !header.typ.as_deref().is_none_or(is_to_come_in_with) {
            return Err(InvalidToken::Kind);
        }
        // These claims are not verified yet, and are used only to choose the issuer's keys.
        let claimed: Claims = insecure_decode_claims(token).map_err(|e| why(&e))?;
        let known = claimed.text("iss").and_then(|iss| self.issuers.get(iss));
        let known = known.ok_or(InvalidToken::Issuer)?;
        let keys = known.keys.load();
        let key = keys.find(header.kid.as_deref()).ok_or(InvalidToken::UnknownKey)?;
        let mut validation = Validation::new(key.algorithm);
        validation.set_required_spec_claims(&["exp", "iss", "aud"]);
        validation.set_issuer(&[&known.issuer.name]);
        validation.set_audience(&[&known.issuer.audience]);
        validation.validate_nbf = true;
        validation.leeway = LEEWAY_S;
        let claims = decode::<Claims>(token, &key.key, &validation).map_err(|e| why(&e))?.claims;
        let mut tenants = known.issuer.tenants(&claims).into_iter();
        let verified =
            Verified { tenant: tenants.next().ok_or(InvalidToken::Claim)?, claims: claims.into_map() };
        Ok((verified, tenants.collect()))
    }
}

impl Issuer {
    /// The selectors of the tenants that the claims name. Names that are not valid selectors are skipped.
    fn tenants(&self, claims: &Claims) -> Vec<Selector> {
        let names = match &self.tenant {
            TenantClaim::Subject => claims.text("sub").into_iter().collect(),
            TenantClaim::OfIssuer(claim) | TenantClaim::Slug(claim) => claims.names(claim),
        };
        let selector = |name| match self.tenant {
            TenantClaim::Slug(_) => Selector::slug(name).ok(),
            _ => Selector::subject(&self.name, name).ok(),
        };
        names.into_iter().filter_map(selector).collect()
    }
}

/// Whether `typ` marks an access token. A valid signature is not enough, because other kinds of JWT (logout tokens,
/// events, DPoP proofs) may be signed with the same keys.
fn is_to_come_in_with(typ: &str) -> bool {
    const PREFIX: &str = "application/";
    let has_prefix = typ.get(..PREFIX.len()).is_some_and(|own| own.eq_ignore_ascii_case(PREFIX));
    let kind = if has_prefix { &typ[PREFIX.len()..] } else { typ };
    ["JWT", "at+jwt"].iter().any(|known| kind.eq_ignore_ascii_case(known))
}

fn why(error: &jsonwebtoken::errors::Error) -> InvalidToken {
    match error.kind() {
        ErrorKind::InvalidSignature => InvalidToken::Signature,
        ErrorKind::InvalidAlgorithm | ErrorKind::UnsupportedAlgorithm => InvalidToken::Algorithm,
        ErrorKind::InvalidIssuer => InvalidToken::Issuer,
        ErrorKind::InvalidAudience => InvalidToken::Audience,
        ErrorKind::ExpiredSignature => InvalidToken::Expired,
        ErrorKind::ImmatureSignature => InvalidToken::NotYet,
        ErrorKind::MissingRequiredClaim(_) | ErrorKind::InvalidClaimFormat(_) => InvalidToken::Claim,
        ErrorKind::Json(error) if claims::is_repeated(error) => InvalidToken::Repeated,
        _ => InvalidToken::Malformed,
    }
}
