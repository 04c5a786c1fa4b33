//! Obtains the agent's certificates with a join token, and stores them on disk. Renews them at half their lifetime, or
//! when the CA changes.

pub mod hostnames;

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use reeve_client::grpc::Api;
use reeve_client::{Credentials, JoinToken, KeyRequest, join};
use reeve_database::mutant::{self, PANIC_IN_RENEWAL, RETURN_IN_RENEWAL};
use reeve_host::installation::inherited;
use reeve_host::{TlsFiles, disk};
use reeve_pki::bundle;
use reeve_proto::v1::{CheckCertificateRequest, RenewRequest, TakenOverServer, WhoAmIRequest};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use tracing::{info, warn};
use zeroize::Zeroizing;

use self::hostnames::CertificateHostnames;
use crate::config::Config;
use crate::hosting::Hosting;

/// The folder with the agent's certificates and keys.
#[derive(Clone, Debug)]
pub struct IdentityFiles {
    folder: PathBuf,
}

/// The pause between attempts to renew.
const RENEW_PAUSE: Duration = Duration::from_secs(30);
/// The longest sleep before the wall clock is read again. One long sleep could miss the time to renew, because the
/// wall clock can jump, and keeps running while the machine is suspended.
const CLOCK_POLL: Duration = Duration::from_secs(10);
/// The tolerance when comparing lifetimes, because a certificate's times are rounded to seconds.
const ROUNDING: Duration = Duration::from_secs(2);
/// A marker file. [`IdentityFiles::swap`] creates it once all the new certificates and keys are on disk.
const SWAP: &str = "swap";
const FILES: [&str; 5] = ["agent.crt", "agent.key", "root.crt", "pg.crt", "pg.key"];
const RETIRED_ROOTS: &str = "retired-roots.crt";

/// Why the agent's identity cannot be obtained, read or renewed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read or write {}", path.display())]
    Disk {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("the join token is malformed; copy all of it")]
    Token(#[source] reeve_pki::token::Error),
    #[error("cannot generate a key")]
    Key(#[source] rcgen::Error),
    #[error("the join token is for another cluster, not the one that this agent belongs to")]
    OtherCluster,
    #[error("the join token is for agent {token}, but this is agent {own}; create a token with --name {own}")]
    OtherAgent { token: String, own: String },
    #[error(
        "this agent's certificate has expired; stop the agent, run `reeve-agent --config FILE join --token-file FILE` \
         with a new token for the same name, and start it"
    )]
    Expired,
    #[error("cannot read what the takeover of this host's server recorded")]
    Takeover(#[source] reeve_database::Error),
    #[error("the registry did not accept this agent's request to join")]
    Join(#[source] reeve_client::Error),
    #[error("the certificate and key files do not match")]
    Files(#[source] reeve_pki::credentials::Error),
    #[error(
        "the identity in {} is incomplete or damaged: {why}. Stop the agent, create a token with \
         `reeve cluster join-token --role agent --name NAME --region REGION --out FILE`, run \
         `reeve-agent --config CONFIG join --token-file FILE`, and start the agent. The agent keeps its data",
        folder.display()
    )]
    Damaged { folder: PathBuf, why: String },
    #[error("the registry did not renew the certificates")]
    Renew(#[source] Box<tonic::Status>),
}

impl IdentityFiles {
    /// The files of an agent's data folder.
    pub fn of(data_dir: &Path) -> IdentityFiles {
        IdentityFiles { folder: data_dir.join("identity") }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// Whether this agent has joined. This is true even if some of its files have been lost since.
    pub fn exist(&self) -> bool {
        FILES.iter().any(|name| self.path(name).exists())
    }

    /// Checks that all certificates and keys are present and usable, and returns the agent's own identity.
    pub fn check(&self) -> Result<Credentials, Error> {
        let damaged = |why: String| Error::Damaged { folder: self.folder.clone(), why };
        if let Some(name) = FILES.iter().find(|name| !self.path(name).exists()) {
            return Err(damaged(format!("{name} is missing")));
        }
        let postgres_key = || {
            let chain = CertificateDer::pem_file_iter(self.path("pg.crt"))?.collect::<Result<_, _>>()?;
            let key = PrivateKeyDer::from_pem_file(self.path("pg.key"))?;
            anyhow::Ok(CertifiedKey::from_der(chain, key, &aws_lc_rs::default_provider())?)
        };
        postgres_key().map_err(|error| damaged(format!("pg.crt and pg.key: {error}")))?;
        self.credentials().map_err(|error| damaged(with_causes(error)))
    }

    /// The paths of PostgreSQL's TLS files.
    pub fn tls(&self) -> TlsFiles {
        TlsFiles {
            cert: self.path("pg.crt"),
            key: self.path("pg.key"),
            ca: self.path("root.crt"),
            agent_cert: self.path("agent.crt"),
            agent_key: self.path("agent.key"),
        }
    }

    /// The agent's own identity.
    pub fn credentials(&self) -> Result<Credentials, Error> {
        Credentials::from_files(&self.path("agent.crt"), &self.path("agent.key"), &self.path("root.crt"))
            .map_err(Error::Files)
    }

    /// Whether the agent has joined and its certificate has expired since.
    pub fn has_expired(&self) -> bool {
        self.credentials().is_ok_and(|own| own.not_after() <= SystemTime::now())
    }

    /// The former root certificates. They are kept to verify stored records that were signed before a CA rotation.
    pub fn retired_roots_pem(&self) -> Result<String, Error> {
        Ok(self.read(RETIRED_ROOTS)?.unwrap_or_default())
    }

    fn write_roots(&self, roots_pem: &str) -> Result<(), Error> {
        let trusted = self.root_pem()?;
        if roots_pem == trusted {
            return Ok(());
        }
        let dropped = bundle::dropped(&trusted, roots_pem);
        if !dropped.is_empty() {
            self.write(RETIRED_ROOTS, &format!("{}{dropped}", self.retired_roots_pem()?))?;
        }
        self.write("root.crt", roots_pem)
    }

    /// The trusted roots.
    pub fn root_pem(&self) -> Result<String, Error> {
        Ok(self.read("root.crt")?.unwrap_or_default())
    }

    /// PostgreSQL's certificate chain.
    pub fn postgres_pem(&self) -> Result<String, Error> {
        Ok(self.read("pg.crt")?.unwrap_or_default())
    }

    fn write(&self, name: &str, text: &str) -> Result<(), Error> {
        let path = self.path(name);
        disk::write_durably(&path, text.as_bytes()).map_err(|source| Error::Disk { path, source })
    }

    fn read(&self, name: &str) -> Result<Option<String>, Error> {
        let path = self.path(name);
        let bytes = disk::read_if_there(&path).map_err(|source| Error::Disk { path, source })?;
        Ok(bytes.and_then(|bytes| String::from_utf8(bytes).ok()))
    }

    /// Replaces files that must match each other. Writes all new files to disk before it renames any of them into
    /// place.
    fn swap(&self, files: &[(&str, &str)]) -> Result<(), Error> {
        for (name, text) in files {
            self.write(&format!("{name}.next"), text)?;
        }
        self.write(SWAP, "")?;
        self.finish_swap()
    }

    /// Finishes replacing the certificates and keys, for example after a crash. If the new files were not all written,
    /// deletes them instead.
    pub fn finish_swap(&self) -> Result<(), Error> {
        let is_complete = self.path(SWAP).exists();
        for name in ["agent.key", "agent.crt", "pg.key", "pg.crt"] {
            let (next, path) = (self.path(&format!("{name}.next")), self.path(name));
            if !next.exists() {
                continue;
            }
            let done = if is_complete { std::fs::rename(&next, &path) } else { std::fs::remove_file(&next) };
            done.map_err(|source| Error::Disk { path, source })?;
        }
        match is_complete {
            true => std::fs::remove_file(self.path(SWAP))
                .map_err(|source| Error::Disk { path: self.path(SWAP), source }),
            false => Ok(()),
        }
    }

    /// The key and CSR for a join. They are saved before they are sent, so that a retry sends the same request.
    fn request(&self, name: &str) -> Result<KeyRequest, Error> {
        let (key, csr) = (format!("{name}.key.new"), format!("{name}.csr.new"));
        if let (Some(key_pem), Some(csr_pem)) = (self.read(&key)?, self.read(&csr)?) {
            return Ok(KeyRequest { key_pem: Zeroizing::new(key_pem), csr_pem });
        }
        let made = KeyRequest::generate().map_err(Error::Key)?;
        self.write(&key, &made.key_pem)?;
        self.write(&csr, &made.csr_pem)?;
        Ok(made)
    }

    fn forget_requests(&self) {
        for name in ["agent.key.new", "agent.csr.new", "pg.key.new", "pg.csr.new"] {
            // These files are not needed once the certificates are saved.
            let _ = std::fs::remove_file(self.path(name));
        }
    }

    /// Joins with a token. Safe to call again after any crash: the same request gets the same answer.
    pub async fn join(&self, config: &Config, token: &str) -> Result<String, Error> {
        let token = JoinToken::parse(token.trim()).map_err(Error::Token)?;
        let former = self.credentials().ok();
        if former.is_some() && !bundle::has_pin(&self.root_pem()?, &token.pin()) {
            return Err(Error::OtherCluster);
        }
        let (own, postgres) = (self.request("agent")?, self.request("pg")?);
        let (nodes, hosts) = (&config.registry.nodes, CertificateHostnames::of(config).wanted());
        let joined = match config.external() {
            Some(_) => join::join_external_agent(nodes, &token, &own, &postgres, &hosts).await,
            None => match taken_over_server(config)? {
                Some(server) => {
                    join::join_taken_over_agent(nodes, &token, &own, &postgres, &hosts, server).await
                }
                None => join::join_agent(nodes, &token, &own, &postgres, &hosts).await,
            },
        };
        let joined = joined.map_err(Error::Join)?;
        if let Some(former) = former.map(|former| former.spiffe())
            && former != joined.identity.credentials.spiffe()
        {
            return Err(Error::OtherAgent { token: joined.agent, own: former.kind().name() });
        }
        self.write_roots(&joined.identity.root_pem)?;
        self.swap(&[
            ("agent.key", own.key_pem.as_str()),
            ("agent.crt", joined.identity.chain_pem.as_str()),
            ("pg.key", postgres.key_pem.as_str()),
            ("pg.crt", joined.postgres_chain_pem.as_str()),
        ])?;
        self.forget_requests();
        Ok(format!("{} in group {} of region {}", joined.agent, joined.group, joined.region))
    }

    /// Renews the certificates at half their lifetime. Runs as long as the agent does.
    ///
    /// Renews at once if PostgreSQL's certificate has the wrong host names, or if the CA has changed. Also renews at
    /// once if the agent's site is set up to work without the registry, and needs longer-lived certificates for that.
    pub async fn keep_fresh(
        self,
        api: Api,
        credentials: Credentials,
        hosting: Hosting,
        names: CertificateHostnames,
    ) {
        mutant::panic_if_active(PANIC_IN_RENEWAL);
        if mutant::is_active(RETURN_IN_RENEWAL) {
            return;
        }
        let mut has_failed = false;
        // The last result of `offline_lifetime` that caused a renewal. Renew only once for each such result. A
        // certificate cannot outlive its CA, so if the CA expires soon, every new certificate is too short-lived, and
        // the agent would otherwise renew forever.
        let mut renewed_for = None;
        let mut check = CaCheck::default();
        loop {
            let left = until_half_life(&credentials, SystemTime::now());
            let is_due = has_failed || !names.are_held() || left.is_zero();
            if !is_due {
                tokio::time::sleep(left.min(CLOCK_POLL).min(check.interval)).await;
                let wanted =
                    offline_lifetime(&api).await.filter(|wanted| lifetime(&credentials) + ROUNDING < *wanted);
                if wanted.is_some() && wanted != renewed_for {
                    renewed_for = wanted;
                } else if !check.is_outdated(&api, &credentials, &hosting).await {
                    continue;
                }
            }
            let renewed = self.renew(&api, &credentials, &hosting, &names, &mut check).await;
            has_failed = renewed.is_err();
            match renewed.map_err(with_causes) {
                Ok(()) => info!("certificates renewed"),
                Err(error) => warn!(%error, "certificates were not renewed; trying again"),
            }
            if !has_failed {
                check.is_outdated(&api, &credentials, &hosting).await;
            }
            tokio::time::sleep(RENEW_PAUSE.min(lifetime(&credentials) / 6).min(check.interval)).await;
        }
    }

    async fn renew(
        &self,
        api: &Api,
        own: &Credentials,
        hosting: &Hosting,
        names: &CertificateHostnames,
        check: &mut CaCheck,
    ) -> Result<(), Error> {
        if own.not_after() <= SystemTime::now() {
            return Err(Error::Expired);
        }
        let request = KeyRequest::generate().map_err(Error::Key)?;
        let postgres = KeyRequest::generate().map_err(Error::Key)?;
        let order = RenewRequest {
            csr_pem: request.csr_pem.clone(),
            postgres_csr_pem: postgres.csr_pem.clone(),
            postgres_hosts: names.wanted(),
        };
        let renewed = api.agents().renew(order).await.map_err(|status| Error::Renew(Box::new(status)))?;
        let renewed = renewed.into_inner();
        let roots = bundle::updated(&self.root_pem()?, &renewed.certificate_chain_pem);
        own.replace_pem(&renewed.certificate_chain_pem, &request.key_pem, &roots).map_err(Error::Files)?;
        self.write_roots(&roots)?;
        let files: [(&str, &str); 4] = [
            ("agent.key", &request.key_pem),
            ("agent.crt", &renewed.certificate_chain_pem),
            ("pg.key", &postgres.key_pem),
            ("pg.crt", &renewed.postgres_certificate_chain_pem),
        ];
        self.swap(&files)?;
        check.reload(hosting).await;
        names.read(&renewed.postgres_certificate_chain_pem);
        Ok(())
    }
}

/// Asks the registry whether the CA has changed. The request carries the agent's certificates, so the registry also
/// learns whether this agent uses the current CA.
struct CaCheck {
    interval: Duration,
    /// PostgreSQL may still use the files from before the last renewal.
    is_reload_due: bool,
}

impl Default for CaCheck {
    fn default() -> CaCheck {
        CaCheck { interval: RENEW_PAUSE, is_reload_due: false }
    }
}

impl CaCheck {
    async fn reload(&mut self, hosting: &Hosting) {
        let reloaded = reload_tls(hosting).await;
        self.is_reload_due = reloaded.is_err();
        if let Err(error) = reloaded {
            warn!(%error, "PostgreSQL did not load its new certificate");
        }
    }

    async fn is_outdated(&mut self, api: &Api, own: &Credentials, hosting: &Hosting) -> bool {
        if self.is_reload_due && reload_tls(hosting).await.is_err() {
            return false;
        }
        self.is_reload_due = false;
        let request = CheckCertificateRequest {
            certificate_chain_pem: own.chain_pem(),
            trusted_roots_pem: own.roots_pem(),
        };
        let Ok(response) = api.ca().check_certificate(request).await else {
            return false;
        };
        let response = response.into_inner();
        let wanted = response.check_interval.and_then(|interval| Duration::try_from(interval).ok());
        self.interval = wanted.unwrap_or(self.interval);
        response.renew
    }
}

/// Describes this host's server, if it is being taken over or was. Every join must send that, because the registry would
/// otherwise forget the CA of the server's own certificate.
fn taken_over_server(config: &Config) -> Result<Option<TakenOverServer>, Error> {
    let origin = inherited::origin(&config.postgres.data_dir).map_err(Error::Takeover)?;
    Ok(origin.map(|origin| TakenOverServer {
        system_identifier: origin.system_identifier,
        server_ca_pem: origin.certificate.map(|kept| kept.ca_pem).unwrap_or_default(),
        agent: String::new(),
    }))
}

/// Makes PostgreSQL reload its TLS files. Does nothing for an external server, which uses the provider's certificate.
async fn reload_tls(hosting: &Hosting) -> Result<(), reeve_database::Error> {
    match hosting.own() {
        Some(host) => host.config_files().reload_tls().await,
        None => Ok(()),
    }
}

/// A site that must work without the registry gets longer-lived certificates. Returns their lifetime. Returns `None`
/// if this agent's site is not set up to work offline, or if the call fails.
async fn offline_lifetime(api: &Api) -> Option<Duration> {
    let response = api.access().who_am_i(WhoAmIRequest {}).await.ok()?;
    Duration::try_from(response.into_inner().certificate_lifetime?).ok()
}

fn lifetime(credentials: &Credentials) -> Duration {
    credentials.not_after().duration_since(credentials.issued()).unwrap_or(Duration::MAX / 2)
}

fn until_half_life(credentials: &Credentials, now: SystemTime) -> Duration {
    let (from, to) = (credentials.not_before(), credentials.not_after());
    let half = from + to.duration_since(from).unwrap_or_default() / 2;
    half.duration_since(now).unwrap_or_default()
}

/// An error with its causes, for one log line.
fn with_causes(error: Error) -> String {
    format!("{:#}", anyhow::Error::from(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_swap_is_completed_or_discarded() {
        let folder = tempfile::tempdir().unwrap();
        let files = IdentityFiles::of(folder.path());
        for name in ["agent.key", "agent.crt", "pg.key", "pg.crt"] {
            files.write(name, "old").unwrap();
        }
        let read = |name| files.read(name).unwrap().unwrap();
        files.write("agent.key.next", "new").unwrap();
        files.finish_swap().unwrap();
        assert_eq!((read("agent.key"), files.read("agent.key.next").unwrap()), ("old".into(), None));

        for name in ["agent.crt", "pg.key", "pg.crt"] {
            files.write(&format!("{name}.next"), "new").unwrap();
        }
        files.write("agent.key", "new").unwrap();
        files.write(SWAP, "").unwrap();
        files.finish_swap().unwrap();
        for name in ["agent.key", "agent.crt", "pg.key", "pg.crt"] {
            assert_eq!(read(name), "new", "{name}");
        }
        files.finish_swap().unwrap();
        assert_eq!(read("pg.crt"), "new");
    }
}
