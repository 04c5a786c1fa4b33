//! Uses a join token to obtain a first certificate. The token pins the cluster's root certificate, and the new
//! certificate is verified against that root.
//!
//! If the response is lost, repeat the same request; the registry returns the same certificate.

use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use reeve_pki::certificate::{Certificate, SpkiPin, pinned_root};
use reeve_pki::{Credentials, JoinToken, KeyRequest, Tuning, bundle, pinned, token};
use reeve_proto::v1::{EnrollRequest, JoinNodeRequest, JoinNodeResponse, JoinRequest};
use reeve_types::Versions;
use rustls_pki_types::{CertificateDer, pem::PemObject};
use tonic::Request;

use crate::error::status::unanswered;
use crate::{Error, rpc::Api};

const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// A certificate that chains to the pinned root and matches the requesting key.
#[non_exhaustive]
pub struct Joined {
    /// Ready-to-use credentials, built from `chain_pem`, `root_pem` and the requesting key.
    pub credentials: Credentials,
    pub chain_pem: String,
    pub root_pem: String,
    pub cluster: String,
}

/// The certificates of an agent that has joined.
#[non_exhaustive]
pub struct JoinedAgent {
    pub identity: Joined,
    /// The chain of PostgreSQL's server certificate.
    pub postgres_chain_pem: String,
    pub agent: String,
    pub region: String,
    pub group: String,
}

/// The certificate of an enrolled service or person.
#[non_exhaustive]
pub struct Enrolled {
    pub identity: Joined,
    pub principal_id: String,
    /// The API addresses of all nodes, to save with the certificate.
    pub nodes: Vec<String>,
}

/// Joins an agent to the cluster. The agent gets a client certificate for itself, and a server certificate for its
/// PostgreSQL server.
pub async fn join_agent(
    nodes: &[String],
    token: &JoinToken,
    own: &KeyRequest,
    postgres: &KeyRequest,
    postgres_hosts: &[String],
) -> Result<JoinedAgent, Error> {
    join_as(nodes, token, own, postgres, postgres_hosts, false, None).await
}

/// Like [`join_agent`], for an agent that takes over the running PostgreSQL `server`.
pub async fn join_taken_over_agent(
    nodes: &[String],
    token: &JoinToken,
    own: &KeyRequest,
    postgres: &KeyRequest,
    postgres_hosts: &[String],
    server: crate::v1::TakenOverServer,
) -> Result<JoinedAgent, Error> {
    join_as(nodes, token, own, postgres, postgres_hosts, false, Some(server)).await
}

/// Like [`join_agent`], for an external group (a group whose PostgreSQL servers are run by a hosting provider). The
/// server certificate is issued for `hosts`. Pass the agent's own host names, not the host names of the provider's
/// server.
pub async fn join_external_agent(
    nodes: &[String],
    token: &JoinToken,
    own: &KeyRequest,
    server: &KeyRequest,
    hosts: &[String],
) -> Result<JoinedAgent, Error> {
    join_as(nodes, token, own, server, hosts, true, None).await
}

async fn join_as(
    nodes: &[String],
    token: &JoinToken,
    own: &KeyRequest,
    postgres: &KeyRequest,
    postgres_hosts: &[String],
    external: bool,
    take_over: Option<crate::v1::TakenOverServer>,
) -> Result<JoinedAgent, Error> {
    let order = JoinRequest {
        token_id: token.id().to_owned(),
        token_secret: token.secret_text().to_string(),
        csr_pem: own.csr_pem.clone(),
        postgres_csr_pem: postgres.csr_pem.clone(),
        postgres_hosts: postgres_hosts.to_vec(),
        external,
        take_over,
    };
    let answer = dial(nodes, token.pin())?.agents().join(patiently(order)).await?.into_inner();
    let identity = accept(token.pin(), own, answer.certificate_chain_pem, answer.cluster)?;
    proves(&answer.postgres_certificate_chain_pem)?;
    Ok(JoinedAgent {
        identity,
        postgres_chain_pem: answer.postgres_certificate_chain_pem,
        agent: answer.agent,
        region: answer.region,
        group: answer.group,
    })
}

/// Enrolls a service or a person.
pub async fn enroll(nodes: &[String], token: &JoinToken, own: &KeyRequest) -> Result<Enrolled, Error> {
    enroll_with_oidc(nodes, token, "", own).await
}

/// Like [`enroll`], for an enrollment token that requires a JWT, such as a Kubernetes service account token.
pub async fn enroll_with_oidc(
    nodes: &[String],
    token: &JoinToken,
    oidc_token: &str,
    own: &KeyRequest,
) -> Result<Enrolled, Error> {
    let order = EnrollRequest {
        token_id: token.id().to_owned(),
        token_secret: token.secret_text().to_string(),
        csr_pem: own.csr_pem.clone(),
        oidc_token: oidc_token.trim().to_owned(),
    };
    // A token may pin two root certificates. The nodes' certificates usually chain to only one root. The client
    // cannot know which root that is, so it tries both.
    let attempts = token.pins().map(|pin| enroll_under(nodes, pin, order.clone(), own));
    let mut attempts: FuturesUnordered<_> = attempts.collect();
    let mut failure = unanswered();
    while let Some(result) = attempts.next().await {
        match result {
            Err(error) if error.reason().is_none() => failure = error,
            answer => return answer,
        }
    }
    Err(failure)
}

async fn enroll_under(
    nodes: &[String],
    pin: SpkiPin,
    order: EnrollRequest,
    own: &KeyRequest,
) -> Result<Enrolled, Error> {
    let answer = dial(nodes, pin)?.access().enroll(patiently(order)).await?.into_inner();
    let identity = accept(pin, own, answer.certificate_chain_pem, answer.cluster)?;
    Ok(Enrolled { identity, principal_id: answer.principal_id, nodes: answer.api_addresses })
}

/// Joins a new registry node to the cluster. The node will be reachable at the given addresses. `known` is the range
/// of cluster versions that the node supports.
pub async fn join_node(
    nodes: &[String],
    token: &JoinToken,
    own: &KeyRequest,
    api_address: &str,
    peer_address: &str,
    known: Versions,
) -> Result<(Joined, JoinNodeResponse), Error> {
    let order = JoinNodeRequest {
        token_id: token.id().to_owned(),
        token_secret: token.secret_text().to_string(),
        csr_pem: own.csr_pem.clone(),
        api_address: api_address.to_owned(),
        peer_address: peer_address.to_owned(),
        version_min: known.min,
        version_max: known.max,
    };
    let answer = dial(nodes, token.pin())?.cluster().join_node(patiently(order)).await?.into_inner();
    let identity = accept(token.pin(), own, answer.certificate_chain_pem.clone(), answer.cluster.clone())?;
    Ok((identity, answer))
}

fn dial(nodes: &[String], pin: SpkiPin) -> Result<Api, Error> {
    let connector = pinned(pin).map_err(|e| Error::Invalid { what: "token", why: e.to_string() })?;
    Api::over(nodes, &connector, &Tuning::default())
}

fn patiently<T>(order: T) -> Request<T> {
    let mut request = Request::new(order);
    request.set_timeout(JOIN_TIMEOUT);
    request
}

/// Verifies that the certificate chains to the pinned root, matches our key, and was issued for `cluster`.
fn accept(pin: SpkiPin, own: &KeyRequest, chain_pem: String, cluster: String) -> Result<Joined, Error> {
    let chain = read(&chain_pem)?;
    pinned_root(&chain, &pin).map_err(|e| Error::Answer(e.to_string()))?;
    // The chain may include other root certificates. They can be trusted too, because the node that sent them was
    // verified against the pinned root.
    let root_pem = bundle::of_chain(&chain_pem);
    let credentials = Credentials::from_pem(&chain_pem, &own.key_pem, &root_pem)
        .map_err(|e| Error::Answer(format!("the certificate is refused: {e}")))?;
    let found = credentials.spiffe().cluster().to_owned();
    if found != cluster {
        return Err(Error::Answer(format!("cluster {cluster} returned a certificate of cluster {found}")));
    }
    Ok(Joined { credentials, chain_pem, root_pem, cluster })
}

fn read(pem: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    found.map_err(|_| Error::Answer("the certificate chain is not valid PEM".into()))
}

fn proves(postgres_pem: &str) -> Result<(), Error> {
    let leaf = read(postgres_pem)?.into_iter().next();
    let leaf = leaf.ok_or_else(|| Error::Answer("no certificate for PostgreSQL".into()))?;
    match Certificate::read(&leaf) {
        Ok(cert) if cert.server_auth => Ok(()),
        _ => Err(Error::Answer("PostgreSQL's certificate is not a server certificate".into())),
    }
}

/// Computes the pin that a join token uses to identify this root certificate. The root must already be trusted.
pub fn pin_of(root_pem: &str) -> Result<[u8; 32], Error> {
    token::pin_of(root_pem).map_err(|e| Error::Invalid { what: "root certificate", why: e.to_string() })
}
