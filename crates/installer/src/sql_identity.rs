//! The service identity that `reeve setup` gives the first admin, so that `reeve psql` can read tenants' passwords.

use std::time::SystemTime;

use anyhow::Context as _;
use futures::future::LocalBoxFuture;
use reeve_cli_core::Caller;
use reeve_cli_core::context_file::Context;
use reeve_cli_core::failure::Failure;
use reeve_cli_core::files;
use reeve_client::{Credentials, JoinToken, KeyRequest, join, v1};
use reeve_proto::paging;
use zeroize::Zeroizing;

/// The name of the service in the registry.
const NAME: &str = "admin-psql";

/// A certificate and its key, which are not saved yet.
pub(crate) struct Identity {
    root_pem: String,
    chain_pem: String,
    key_pem: Zeroizing<String>,
}

/// Whether `id` is the principal id of the `admin-psql` service.
pub fn has_id(id: &str) -> bool {
    id.split('/').skip(3).eq(["svc", NAME])
}

/// Creates a join token as `admin`, and exchanges the token for the identity. Returns `None` if an admin has revoked
/// the identity or limited it to some tenants, because enrolling again would undo that restriction.
pub(crate) async fn enroll(admin: &dyn Caller) -> Result<Option<Identity>, Failure> {
    let api = admin.api()?;
    let listed = paging::all(|page_token| async move {
        let request = v1::ListPrincipalsRequest { page_size: 1_000, page_token, ..Default::default() };
        api.access().list_principals(admin.ask(request)).await
    })
    .await?;
    if listed
        .principals
        .iter()
        .any(|known| has_id(&known.id) && (known.revoked || !known.tenant_ids.is_empty()))
    {
        return Ok(None);
    }
    let order = v1::CreateJoinTokenRequest {
        request_id: reeve_client::request_id(),
        role: v1::Role::Service.into(),
        name: NAME.to_owned(),
        ..Default::default()
    };
    let token = api.access().create_join_token(admin.ask(order)).await?.into_inner().token;
    let token = JoinToken::parse(&token).context("reading the join token")?;
    let request = KeyRequest::generate().context("generating a key")?;
    let identity = join::enroll(&admin.selected_context()?.nodes, &token, &request).await?.identity;
    Ok(Some(Identity {
        root_pem: identity.root_pem,
        chain_pem: identity.chain_pem,
        key_pem: request.key_pem.clone(),
    }))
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

/// Enrolls `admin-psql` again if `context` holds an expired certificate of that service. Any other identity is left
/// alone.
///
/// Expiry is common, because the certificate lasts one day and is renewed only when it is used, as by `reeve psql`.
pub fn replace_if_expired<'a>(
    admin: &'a dyn Caller,
    context: &'a Context,
) -> LocalBoxFuture<'a, Result<(), Failure>> {
    Box::pin(async move {
        let is_due = Credentials::from_files(&context.cert, &context.key, &context.ca)
            .is_ok_and(|held| has_id(&held.spiffe().to_string()) && held.not_after() <= SystemTime::now());
        if !is_due {
            return Ok(());
        }
        let enrolled = enroll(admin).await;
        let enrolled = enrolled
            .map_err(|failure| failure.doing(format!("the expired identity {NAME} was not replaced")))?;
        enrolled.map_or(Ok(()), |identity| identity.save(context))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn has_id_matches_only_the_service_admin_psql() {
        assert!(has_id("spiffe://main/svc/admin-psql"));
        assert!(!has_id("spiffe://main/person/admin-psql") && !has_id("spiffe://main/svc/admin-psql-2"));
    }
}
