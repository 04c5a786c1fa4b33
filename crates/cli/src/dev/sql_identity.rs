//! The service identity with which `reeve psql` and `reeve url` read passwords in a development fleet.

use anyhow::{Context, Result};
use reeve_client::grpc::Api;
use reeve_client::v1::Role;
use reeve_client::{IdentityFiles, KeyRequest, join};
use reeve_local::Fleet;

use crate::{context_file, files};

/// Enrols it and writes a context, both called `name`. The returned future renews its certificate while it is polled.
pub(super) async fn enroll(fleet: &Fleet, name: &str) -> Result<impl Future<Output = ()> + use<>> {
    let nodes = fleet.addresses();
    let token = fleet.token(Role::Service, name, "", &[]).await?;
    let request = KeyRequest::generate()?;
    let identity = join::enroll(&nodes, &token, &request).await?.identity;
    let [cert, key] = ["client.crt", "client.key"].map(|file| fleet.dir().join(name).join(file));
    for (path, pem) in [
        (&cert, identity.chain_pem.as_str()),
        (&key, request.key_pem.as_str()),
    ] {
        files::write_secret(path, pem).with_context(|| format!("writing {}", path.display()))?;
    }
    let ca = fleet.admin_files().ca;
    context_file::write(name, &nodes, &ca, &cert, &key)?;
    let api = Api::connect(&nodes, &identity.credentials)?;
    Ok(IdentityFiles::new(cert, key, ca).keep_fresh(api, identity.credentials))
}
