//! Creates a server certificate for the loopback address, and a dedicated CA that signs it.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::Result;
use reeve_pki::{Issuer, KeyRequest, Kind, SpiffeId, Usage, ca};

use crate::system::os;

pub(super) const CA_FILE: &str = "ca.crt";
const NAME: &str = "provider";

pub(super) struct Files {
    pub(super) chain: PathBuf,
    pub(super) key: PathBuf,
}

/// Writes the CA's certificate and the server's certificate and key. Existing files are kept if the server's
/// certificate has at least half of its lifetime left.
pub(super) fn ensure(dir: &Path) -> Result<Files> {
    let files = Files { chain: dir.join("server.crt"), key: dir.join("server.key") };
    let written = dir.join(CA_FILE).metadata().and_then(|about| about.modified());
    if written.is_ok_and(|at| at.elapsed().is_ok_and(|age| age < ca::ISSUING_TTL / 2)) {
        return Ok(files);
    }
    let now = SystemTime::now();
    let root = ca::next_root(NAME, now)?;
    let issuing = ca::issuing(&root, NAME, now)?;
    let issuer = Issuer::new(&issuing.cert_pem, &issuing.key_pem, &root.cert_pem)?;
    let request = KeyRequest::generate()?;
    let id = SpiffeId::new(NAME, Kind::Agent("server".into()))?;
    let usage = Usage::Postgres { hosts: vec![super::HOST.to_owned(), "localhost".to_owned()] };
    let issued = issuer.issue(&request.csr_pem, &id, &usage, ca::ISSUING_TTL, now)?;
    os::write_secret(&files.key, &request.key_pem)?;
    os::write(&files.chain, &issued.chain_pem)?;
    os::write(&dir.join(CA_FILE), &root.cert_pem)?;
    Ok(files)
}
