//! Decides which CA files accompany a connection file, so that a server is verified with its own group's CA.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use reeve_client::v1;
use reeve_pki::server_ca::Verify;
use sha2::{Digest, Sha256};

/// How the program that reads the connection file verifies servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// Each entry names its own CA file and `sslmode`, as in a service file.
    PerEntry,
    /// PgBouncer has one CA file and this `sslmode` for all servers.
    Shared(Verify),
    /// PgBouncer verifies the cluster's own servers, and `reeve pool` verifies external servers.
    Relayed,
}

impl Trust {
    /// Why the tenant cannot be in the file. `None` if it can.
    pub(super) fn obstacle(self, tenant: &v1::Resolution) -> Option<&'static str> {
        match (self, Verify::of(&tenant.server_ca_pem)) {
            (Trust::Shared(Verify::Full), Verify::Ca) => Some(
                "its server is verified by its CA alone; use `reeve pool`, or give it its own PgBouncer with \
                 --server-verify ca",
            ),
            (Trust::Shared(Verify::Ca), Verify::Full) => {
                Some("its server's host name must be verified, which --server-verify ca does not do")
            }
            _ => None,
        }
    }

    /// The CA file for a tenant's server. `main` is `FILE.crt`.
    pub(super) fn file_of(self, tenant: &v1::Resolution, main: &Path) -> PathBuf {
        match self == Trust::PerEntry && tenant.external {
            true => main
                .with_extension(format!("{}.crt", hex::encode(&Sha256::digest(&tenant.server_ca_pem)[..8]))),
            false => main.to_owned(),
        }
    }

    /// The CAs that each CA file must hold.
    pub(super) fn files<'a>(
        self,
        tenants: &[&'a v1::Resolution],
        main: &Path,
    ) -> BTreeMap<PathBuf, BTreeSet<&'a str>> {
        let mut files: BTreeMap<PathBuf, BTreeSet<&'a str>> = BTreeMap::new();
        for tenant in tenants.iter().copied() {
            let is_relayed = self == Trust::Relayed && tenant.external;
            if !is_relayed && self.obstacle(tenant).is_none() {
                files.entry(self.file_of(tenant, main)).or_default().insert(tenant.server_ca_pem.trim());
            }
        }
        files
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ca_shares_a_file_only_in_a_pgbouncer_that_verifies_its_servers_alike() {
        let tenant = |pem: &str, external: bool| v1::Resolution {
            server_ca_pem: pem.to_owned(),
            external,
            ..Default::default()
        };
        let (own, named, nameless) =
            (tenant("own", false), tenant("named", true), tenant("x\nVerify: ca\n", true));
        for (trust, expected) in [
            (Trust::PerEntry, &["named", "own", "x\nVerify: ca"][..]),
            (Trust::Relayed, &["own"][..]),
            (Trust::Shared(Verify::Full), &["named+own"][..]),
            (Trust::Shared(Verify::Ca), &["x\nVerify: ca"][..]),
        ] {
            let files = trust.files(&[&own, &named, &nameless], Path::new("/reeve.ini.crt"));
            let mut found: Vec<String> =
                files.into_values().map(|cas| Vec::from_iter(cas).join("+")).collect();
            found.sort();
            assert_eq!(found, expected, "{trust:?}");
        }
    }
}
