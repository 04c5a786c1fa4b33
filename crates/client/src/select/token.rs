//! The interface for token verifiers, their result and their errors.

use serde_json::{Map, Value};

use crate::Selector;

/// Verifies a bearer token and returns its tenant. An implementation must not block, so it should load its
/// verification keys in advance.
pub trait Verify: Send + Sync {
    /// Verifies the token completely. Callers should trust only the claims in the returned value.
    fn verify(&self, token: &str) -> Result<Verified, InvalidToken>;

    /// Like [`verify`](Verify::verify), for a token that may name several tenants. `Verified` holds the first tenant,
    /// and the list holds the others.
    fn verify_all(&self, token: &str) -> Result<(Verified, Vec<Selector>), InvalidToken> {
        Ok((self.verify(token)?, Vec::new()))
    }
}

/// The contents of a verified token.
#[derive(Clone, PartialEq)]
pub struct Verified {
    /// The token's tenant.
    ///
    /// If the token names several tenants, `TenantLayer` looks them up and sets this field to the tenant that the
    /// request selected. `TenantInterceptor` cannot wait for lookups, so it leaves the token's first tenant here. If
    /// you use the interceptor, take the tenant from the call's `TenantDb` instead.
    pub tenant: Selector,
    /// All claims of the token, for use in the service's own checks.
    pub claims: Map<String, Value>,
}

impl std::fmt::Debug for Verified {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The claims are omitted, because they may contain people's names.
        f.debug_struct("Verified").finish_non_exhaustive()
    }
}

/// Why a token failed verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidToken {
    #[error("it is too long")]
    TooLong,
    #[error("it cannot be read")]
    Malformed,
    #[error("it has a duplicate claim")]
    Repeated,
    #[error("its header requires an unsupported extension")]
    Critical,
    #[error("its typ header is not that of an access token")]
    Kind,
    #[error("it comes from another issuer")]
    Issuer,
    #[error("it is for another audience")]
    Audience,
    #[error("it names a key that is not known")]
    UnknownKey,
    #[error("its key is for another algorithm")]
    Algorithm,
    #[error("its signature is wrong")]
    Signature,
    #[error("it has expired")]
    Expired,
    #[error("it is not valid yet")]
    NotYet,
    #[error("a required claim is missing or has the wrong type")]
    Claim,
    #[error("it names several tenants, and the request does not select one")]
    SeveralTenants,
}
