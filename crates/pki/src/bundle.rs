//! Reads and updates the bundle of trusted roots. Every certificate chain includes the bundle: a chain consists of the
//! leaf, the issuing CA, and then all the roots.

use rustls::pki_types::{CertificateDer, pem::PemObject};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::certificate::{Certificate, SpkiPin};

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// One certificate of a PEM text.
struct Block<'a> {
    text: &'a str,
    der: CertificateDer<'static>,
}

/// The roots in a chain. The root that signed the chain's issuing CA comes first.
pub fn of_chain(chain_pem: &str) -> String {
    join(blocks(chain_pem).iter().skip(2))
}

/// Updates the trusted roots, `trusted_pem`, from a chain that the registry has sent. This cluster's roots are
/// replaced by the roots in the chain. The roots of other clusters are kept. If this cluster's roots have not changed,
/// `trusted_pem` is returned unchanged.
pub fn updated(trusted_pem: &str, chain_pem: &str) -> String {
    let carried = of_chain(chain_pem);
    let wanted = blocks(&carried);
    let (own, foreign) = split(trusted_pem, &wanted);
    match wanted.is_empty() || own.iter().map(|b| &b.der).eq(wanted.iter().map(|b| &b.der)) {
        true => trusted_pem.to_owned(),
        false => join(wanted.iter().chain(&foreign)),
    }
}

/// Whether the chain's issuing CA is `issuing_pem`, and this cluster's roots in `trusted_pem` are exactly `roots_pem`.
pub fn is_current(chain_pem: &str, trusted_pem: &str, issuing_pem: &str, roots_pem: &str) -> bool {
    let (chain, issuing, roots) = (blocks(chain_pem), blocks(issuing_pem), blocks(roots_pem));
    let (own, _) = split(trusted_pem, &roots);
    let covers =
        |a: &[Block<'_>], b: &[Block<'_>]| b.iter().all(|one| a.iter().any(|other| other.der == one.der));
    chain.get(1).map(|b| &b.der) == issuing.first().map(|b| &b.der)
        && covers(&own, &roots)
        && covers(&roots, &own)
}

/// The readable certificates of a PEM text.
pub fn certificates(pem: &str) -> Vec<Certificate> {
    blocks(pem).iter().filter_map(|block| Certificate::read(&block.der).ok()).collect()
}

/// Whether one of the roots has the key that a join token pins.
pub fn has_pin(roots_pem: &str, pin: &SpkiPin) -> bool {
    certificates(roots_pem).iter().any(|root| root.spki == *pin)
}

/// The roots that are in `before_pem` but not in `after_pem`.
pub fn dropped(before_pem: &str, after_pem: &str) -> String {
    let (before, after) = (blocks(before_pem), blocks(after_pem));
    join(before.iter().filter(|old| after.iter().all(|new| new.der != old.der)))
}

/// The certificates of a PEM text, without keys or comments.
pub(crate) fn only_certificates(pem: &str) -> String {
    join(blocks(pem).iter())
}

fn blocks(pem: &str) -> Vec<Block<'_>> {
    let texts = pem.split_inclusive(END).filter_map(|piece| Some(&piece[piece.rfind(BEGIN)?..]));
    let read = texts.filter_map(|text| {
        let der = CertificateDer::from_pem_slice(text.as_bytes()).ok()?;
        Some(Block { text, der })
    });
    read.collect()
}

fn join<'a, 'b: 'a>(blocks: impl Iterator<Item = &'a Block<'b>>) -> String {
    blocks.flat_map(|block| [block.text, "\n"]).collect()
}

/// Splits `trusted_pem` into two lists: the roots that belong to the same cluster as `roots`, and the roots of other
/// clusters.
fn split<'a>(trusted_pem: &'a str, roots: &[Block<'_>]) -> (Vec<Block<'a>>, Vec<Block<'a>>) {
    let cluster = roots.first().and_then(organization);
    blocks(trusted_pem).into_iter().partition(|block| organization(block) == cluster)
}

/// A root's organization, which is the name of its cluster.
fn organization(block: &Block<'_>) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(&block.der).ok()?;
    let name = certificate.subject().iter_organization().next()?.as_str().ok()?.to_owned();
    Some(name)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;
    use crate::{Authority, Credentials, Issuer, KeyRequest, SpiffeId, Usage, ca, token};

    /// Returns a chain and its issuing CA. The chain carries all the roots, and is issued under the first.
    fn chain(roots: &[&Authority]) -> (String, String) {
        let now = SystemTime::now();
        let issuing = ca::issuing(roots[0], "hospital", now).unwrap();
        let issuer = Issuer::new(&issuing.cert_pem, &issuing.key_pem, &pem(roots)).unwrap();
        let (key, id) =
            (KeyRequest::generate().unwrap(), SpiffeId::parse("spiffe://hospital/svc/ehr").unwrap());
        let chain = issuer.issue(&key.csr_pem, &id, &Usage::Client, ca::SERVICE_TTL, now).unwrap().chain_pem;
        Credentials::from_pem(&chain, &key.key_pem, &of_chain(&chain)).unwrap();
        (chain, issuing.cert_pem)
    }

    fn pem(roots: &[&Authority]) -> String {
        roots.iter().map(|root| root.cert_pem.as_str()).collect()
    }

    #[test]
    fn a_chain_replaces_its_own_clusters_roots_and_keeps_foreign_roots() {
        let now = SystemTime::now();
        let (old, new) = (ca::root("hospital", now).unwrap(), ca::next_root("hospital", now).unwrap());
        let foreign = ca::root("bank", now).unwrap();
        let mut trusted = format!("# ours and theirs\n{}", pem(&[&foreign, &old]));
        assert_eq!(updated(&trusted, &chain(&[&old]).0), trusted);
        assert_eq!(updated(&trusted, "no certificate"), trusted);
        for roots in [&[&old, &new][..], &[&new, &old], &[&new]] {
            let (chain, issuing) = chain(roots);
            trusted = updated(&trusted, &chain);
            assert_eq!(trusted, pem(roots) + &foreign.cert_pem);
            assert!(is_current(&chain, &trusted, &issuing, &pem(roots)));
        }
        assert!(has_pin(&trusted, &token::pin_of(&new.cert_pem).unwrap()));
        assert!(!has_pin(&trusted, &token::pin_of(&old.cert_pem).unwrap()));
        assert_eq!(dropped(&pem(&[&new, &old]), &trusted), old.cert_pem);

        let ((chain, issuing), (_, next_issuing)) = (chain(&[&old]), chain(&[&old]));
        let (one, both) = (pem(&[&old]), pem(&[&old, &new]));
        assert!(!is_current(&chain, &one, &next_issuing, &one));
        assert!(!is_current(&chain, &one, &issuing, &both));
        assert!(!is_current(&chain, &both, &issuing, &one));
        assert!(!is_current("", "", &issuing, &one));
    }

    #[test]
    fn an_issuing_ca_must_be_signed_with_the_root_key_and_never_outlives_the_root() {
        let now = SystemTime::now();
        let root = ca::root("hospital", now).unwrap();
        let end = |pem: &str| certificates(pem)[0].not_after;
        let issuing = ca::issuing_for(&root, "hospital", now, ca::ROOT_TTL * 2).unwrap();
        assert_eq!(end(&issuing.cert_pem), end(&root.cert_pem));
        let late = now + ca::ROOT_TTL + Duration::from_secs(1);
        assert!(matches!(ca::issuing(&root, "hospital", late), Err(ca::Error::RootExpired)));
        let mixed = Authority { key_pem: issuing.key_pem, ..root };
        assert!(matches!(ca::issuing(&mixed, "hospital", now), Err(ca::Error::WrongRootKey)));
    }
}
