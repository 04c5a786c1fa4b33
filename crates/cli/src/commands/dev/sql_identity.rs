//! The service identity of a development fleet. `reeve psql`, `reeve url` and the user's own services use this
//! identity to read tenants' passwords.

use std::path::PathBuf;

use anyhow::{Context, Result};
use reeve_client::grpc::Api;
use reeve_client::v1::Role;
use reeve_client::{Credentials, IdentityFiles, KeyRequest, join};
use reeve_local::Fleet;

use crate::{context_file, files};

/// Enrolls an identity called `name`, and writes a CLI context with the same name. Returns a future that keeps
/// renewing the identity's certificate for as long as the caller polls the future.
pub(super) async fn enroll(fleet: &Fleet, name: &str) -> Result<impl Future<Output = ()> + use<>> {
    let nodes = fleet.addresses();
    let (folder, credentials) = enroll_in_folder(fleet, Role::Service, name).await?;
    let [cert, key, ca] = ["client.crt", "client.key", "root.crt"].map(|file| folder.join(file));
    context_file::write(name, &nodes, &ca, &cert, &key)?;
    let api = Api::connect(&nodes, &credentials)?;
    Ok(IdentityFiles::new(cert, key, ca).keep_fresh(api, credentials))
}

/// Enrolls an identity, and writes its certificates and key to the subfolder `name` of the fleet's folder.
pub(super) async fn enroll_in_folder(
    fleet: &Fleet,
    role: Role,
    name: &str,
) -> Result<(PathBuf, Credentials)> {
    let token = fleet.token(role, name, "", &[]).await?;
    let request = KeyRequest::generate()?;
    let identity = join::enroll(&fleet.addresses(), &token, &request).await?.identity;
    let folder = fleet.dir().join(name);
    for (file, pem) in [
        ("root.crt", identity.root_pem.as_str()),
        ("client.crt", identity.chain_pem.as_str()),
        ("client.key", request.key_pem.as_str()),
    ] {
        let path = folder.join(file);
        files::write_secret(&path, pem).with_context(|| format!("writing {}", path.display()))?;
    }
    Ok((folder, identity.credentials))
}
