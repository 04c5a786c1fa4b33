//! Signs the statements that the registry sends to agents. Also verifies signed statements offline, against the root
//! certificate.
//!
//! ```text
//! statement (MessagePack) | signature of the node's key | chain: the node's leaf, issuing CA
//! ```

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use reeve_domain::cluster::agent_record::{FORMAT, NumberOutOfRange, Statement};
use reeve_pki::certificate::{self, Certificate};
use reeve_pki::credentials::{self, Credentials, chain_verifier};
use reeve_pki::spiffe::Kind;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use serde::{Deserialize, Serialize};
use x509_parser::prelude::{FromDer, X509Certificate};

/// The signed bytes start with this prefix. The node's key also signs TLS handshakes, and the prefix ensures that a
/// record's signature cannot be confused with a handshake's signature.
const PREFIX: &[u8] = b"reeve record of an agent, format 1\0";
/// The maximum size of a statement. It is enough for a tenant whose lists all have their maximum length.
pub const STATEMENT_BYTES_MAX: usize = 256 * 1024;
/// A chain has at most two certificates: the node's leaf and the issuing CA.
const CHAIN_MAX: usize = 2;
const CERTIFICATE_BYTES_MAX: usize = 8 * 1024;

/// An encoded statement with its signature. The bytes are forwarded and stored unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SignedRecord {
    #[serde(with = "serde_bytes")]
    pub statement: Vec<u8>,
    #[serde(with = "serde_bytes")]
    pub signature: Vec<u8>,
    pub chain: Vec<serde_bytes::ByteBuf>,
}

/// An export of all records that an agent keeps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordExport {
    pub format: u32,
    pub agent: String,
    pub records: Vec<SignedRecord>,
}

impl RecordExport {
    /// Encodes the export for a file.
    pub fn to_bytes(&self) -> Result<Vec<u8>, Error> {
        rmp_serde::to_vec_named(self).map_err(|error| Error::Unreadable(error.to_string()))
    }

    /// Decodes a file without verifying its records.
    pub fn from_bytes(bytes: &[u8]) -> Result<RecordExport, Error> {
        let export: RecordExport =
            rmp_serde::from_slice(bytes).map_err(|error| Error::Unreadable(error.to_string()))?;
        match export.format {
            FORMAT => Ok(export),
            other => Err(Error::Format(other)),
        }
    }
}

/// Why a record could not be signed or verified.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("it cannot be read: {0}")]
    Unreadable(String),
    #[error("it has format {0}, but this program reads format {FORMAT}; use a newer release")]
    Format(u32),
    #[error("it is too large for a record: {0}")]
    TooLarge(&'static str),
    #[error("it has no certificate, so its signer is unknown")]
    NoCertificate,
    #[error(transparent)]
    OutOfRange(#[from] NumberOutOfRange),
    #[error(
        "the signer's certificate was not issued by this cluster's CA, or was not valid at the time of signing: {0}"
    )]
    Chain(rustls::Error),
    #[error("the signer's certificate is refused")]
    Signer(#[from] certificate::Error),
    #[error("it was signed by {0}, but only a registry node may sign records")]
    NotANode(String),
    #[error("its signature is invalid: it was altered or forged")]
    Signature,
    #[error("it belongs to cluster {found:?}, but this cluster is {expected:?}")]
    Cluster { found: String, expected: String },
    #[error("it cannot be signed")]
    Sign(#[from] credentials::Error),
    #[error("the root certificates are unusable")]
    Roots(#[source] credentials::Error),
}

/// Signs a statement with a node's key.
pub fn sign(statement: &Statement, node: &Credentials) -> Result<SignedRecord, Error> {
    let bytes = rmp_serde::to_vec_named(statement).map_err(|error| Error::Unreadable(error.to_string()))?;
    let (signature, chain) = node.sign(&[PREFIX, &bytes].concat())?;
    Ok(SignedRecord {
        statement: bytes,
        signature,
        chain: chain.into_iter().map(serde_bytes::ByteBuf::from).collect(),
    })
}

/// Verifies records against the roots of one cluster.
#[derive(Clone, Debug)]
pub struct RecordVerifier {
    cluster: String,
    roots: Roots,
    /// The former root certificates, and a revision. The former roots are trusted only for records up to that revision.
    retired: Option<(Arc<dyn ClientCertVerifier>, u64)>,
}

#[derive(Clone, Debug)]
enum Roots {
    Fixed(Arc<dyn ClientCertVerifier>),
    Following(Credentials),
}

impl RecordVerifier {
    /// Trusts these roots, for the cluster of this name.
    pub fn new(cluster: &str, roots_pem: &str) -> Result<RecordVerifier, Error> {
        Ok(RecordVerifier {
            cluster: cluster.to_owned(),
            roots: Roots::Fixed(chain_verifier(roots_pem).map_err(Error::Roots)?),
            retired: None,
        })
    }

    /// Trusts the same roots as `credentials`. If those roots change, later verifications use the new roots.
    pub fn following(credentials: &Credentials) -> RecordVerifier {
        RecordVerifier {
            cluster: credentials.spiffe().cluster().to_owned(),
            roots: Roots::Following(credentials.clone()),
            retired: None,
        }
    }

    /// Adds former roots, which `open_stored` trusts only for records up to `last_revision`. `roots_pem` may be empty.
    pub fn with_retired(mut self, roots_pem: &str, last_revision: u64) -> Result<RecordVerifier, Error> {
        if !roots_pem.is_empty() {
            self.retired = Some((chain_verifier(roots_pem).map_err(Error::Roots)?, last_revision));
        }
        Ok(self)
    }

    /// Verifies a record. Returns its statement, and the id of the node that signed it.
    pub fn open(&self, signed: &SignedRecord) -> Result<(Statement, u64), Error> {
        match &self.roots {
            Roots::Fixed(roots) => self.open_under(roots.as_ref(), signed),
            Roots::Following(credentials) => self.open_under(credentials.chain_verifier().as_ref(), signed),
        }
    }

    /// Verifies a record that was read from disk. Unlike `open`, it also accepts the former roots, because the record
    /// may have been signed before the root was rotated.
    pub fn open_stored(&self, signed: &SignedRecord) -> Result<(Statement, u64), Error> {
        match (self.open(signed), &self.retired) {
            (Err(Error::Chain(_)), Some((roots, last))) if read(signed)?.revision.0 <= *last => {
                self.open_under(roots.as_ref(), signed)
            }
            (opened, _) => opened,
        }
    }

    fn open_under(
        &self,
        roots: &dyn ClientCertVerifier,
        signed: &SignedRecord,
    ) -> Result<(Statement, u64), Error> {
        let statement = read(signed)?;
        let node = self.signer(roots, signed, &statement)?;
        if statement.cluster != self.cluster {
            return Err(Error::Cluster { found: statement.cluster, expected: self.cluster.clone() });
        }
        Ok((statement, node))
    }

    fn signer(
        &self,
        roots: &dyn ClientCertVerifier,
        signed: &SignedRecord,
        statement: &Statement,
    ) -> Result<u64, Error> {
        let chain: Vec<_> = signed.chain.iter().map(|der| CertificateDer::from(der.as_slice())).collect();
        let Some((leaf, above)) = chain.split_first() else {
            return Err(Error::NoCertificate);
        };
        let signed_at = UnixTime::since_unix_epoch(Duration::from_millis(statement.at.0));
        roots.verify_client_cert(leaf, above, signed_at).map_err(Error::Chain)?;
        let caller = Certificate::read(leaf)?.caller(&self.cluster)?;
        let Kind::Node(node) = *caller.kind() else {
            return Err(Error::NotANode(caller.to_string()));
        };
        let (_, parsed) =
            X509Certificate::from_der(leaf).map_err(|error| Error::Unreadable(error.to_string()))?;
        let key =
            UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &parsed.public_key().subject_public_key.data);
        key.verify(&[PREFIX, &signed.statement].concat(), &signed.signature).map_err(|_| Error::Signature)?;
        Ok(node)
    }
}

/// Decodes a statement without verifying its signature.
pub fn read(signed: &SignedRecord) -> Result<Statement, Error> {
    /// The field that every format has.
    #[derive(Deserialize)]
    struct FormatHeader {
        format: u32,
    }
    if signed.statement.len() > STATEMENT_BYTES_MAX || signed.signature.len() > CERTIFICATE_BYTES_MAX {
        return Err(Error::TooLarge("the statement"));
    }
    if signed.chain.len() > CHAIN_MAX || signed.chain.iter().any(|der| der.len() > CERTIFICATE_BYTES_MAX) {
        return Err(Error::TooLarge("the chain"));
    }
    let unreadable = |error: rmp_serde::decode::Error| Error::Unreadable(error.to_string());
    let any: FormatHeader = rmp_serde::from_slice(&signed.statement).map_err(unreadable)?;
    if any.format != FORMAT {
        return Err(Error::Format(any.format));
    }
    let statement: Statement = rmp_serde::from_slice(&signed.statement).map_err(unreadable)?;
    statement.check()?;
    Ok(statement)
}
