//! The service identity that `reeve setup` gives the first admin, so that `reeve psql` can read tenants' passwords.

use std::time::SystemTime;

use anyhow::Context as _;
use reeve_client::{Credentials, JoinToken, KeyRequest, join, v1};
use reeve_pki::Kind;
use zeroize::Zeroizing;

use crate::context_file::Context;
use crate::failure::Failure;
use crate::files;
use crate::session::Session;

/// The name of the service in the registry.
const NAME: &str = "admin-psql";

/// A certificate and its key, which are not saved yet.
pub(crate) struct Identity {
    root_pem: String,
    chain_pem: String,
    key_pem: Zeroizing<String>,
}

/// Creates a join token as `admin`, and exchanges the token for the identity.
pub(crate) async fn enroll(admin: &Session) -> Result<Identity, Failure> {
    let order = v1::CreateJoinTokenRequest {
        request_id: reeve_client::request_id(),
        role: v1::Role::Service.into(),
        name: NAME.to_owned(),
        ..Default::default()
    };
    let token = admin.api()?.access().create_join_token(admin.ask(order)).await?.into_inner().token;
    let token = JoinToken::parse(&token).context("reading the join token")?;
    let request = KeyRequest::generate().context("generating a key")?;
    let identity = join::enroll(&admin.meant()?.nodes, &token, &request).await?.identity;
    Ok(Identity {
        root_pem: identity.root_pem.as_str().to_owned(),
        chain_pem: identity.chain_pem.as_str().to_owned(),
        key_pem: Zeroizing::new(request.key_pem.as_str().to_owned()),
    })
}

impl Identity {
    /// Writes the files that `context` names.
    pub(crate) fn save(&self, context: &Context) -> Result<(), Failure> {
        let pems = [self.root_pem.as_str(), self.key_pem.as_str(), self.chain_pem.as_str()];
        for (path, pem) in [&context.ca, &context.key, &context.cert].into_iter().zip(pems) {
            files::write_secret(path, pem).with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }
}

/// Enrolls the identity again if `context` holds it and its certificate has expired. A service's certificate lasts
/// one day, and a person does not run `reeve psql` every day. Any other identity is left alone.
pub(super) async fn replace_if_expired(admin: &Session, context: &Context) -> Result<(), Failure> {
    let is_due = Credentials::from_files(&context.cert, &context.key, &context.ca).is_ok_and(|held| {
        matches!(held.spiffe().kind(), Kind::Service(name) if name == NAME)
            && held.not_after() <= SystemTime::now()
    });
    if !is_due {
        return Ok(());
    }
    let enrolled = enroll(admin).await;
    enrolled
        .map_err(|failure| failure.doing(format!("the expired identity {NAME} was not replaced")))?
        .save(context)
}
