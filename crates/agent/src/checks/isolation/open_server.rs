//! Tests whether an external server accepts connections without TLS, or without a password (isolation rule F15).
//!
//! The test never sends a password. Each connection attempt ends when the server asks for the password.
//!
//! A server logs each login that it refuses. So once the server has refused a login without TLS, the agent records
//! that on disk, and does not repeat the attempt.

use std::path::Path;
use std::time::Duration;

use reeve_database::identifiers::{Ident, RoleSuffix};
use reeve_database::isolation::found;
use reeve_database::{Error, Server};
use reeve_domain::TenantId;
use reeve_domain::tenant::isolation::{ObservedFinding, Rule};
use reeve_host::disk;
use reeve_host::hba::probe::HbaProbeResult;
use tokio::time::Instant;
use tracing::warn;

use crate::account::handshake;

const WITHOUT_TLS: (&str, &str) = (
    "the server accepts connections without TLS",
    "require TLS at the provider: rds.force_ssl, ssl_mode, require_secure_transport, or only hostssl in pg_hba.conf",
);
const WITHOUT_PASSWORD: (&str, &str) = (
    "the server accepts logins without a password",
    "replace trust with scram-sha-256 in pg_hba.conf; until then any client can log in as any tenant",
);

/// Remembers when the server last passed the test. The agent waits a while before it repeats a test that has passed.
#[derive(Debug, Default)]
pub(super) struct OpenServerCheck {
    /// When the test last passed, and whether it included a tenant's login.
    passed: Option<(Instant, bool)>,
}

impl OpenServerCheck {
    /// Connects as the agent's account and as one tenant, since `pg_hba.conf` may treat roles and databases
    /// differently. Fails if an attempt is inconclusive.
    pub(super) async fn check(
        &mut self,
        server: &Server,
        data_dir: &Path,
        tenant: Option<&TenantId>,
        every: Duration,
    ) -> Result<Vec<ObservedFinding>, Error> {
        let is_recent =
            |(at, had_tenant): (Instant, bool)| at.elapsed() < every && (had_tenant || tenant.is_none());
        if self.passed.is_some_and(is_recent) {
            return Ok(Vec::new());
        }
        let account = (server.connector().account.clone(), "postgres".to_owned());
        let login =
            tenant.map(|id| (Ident::role(id, RoleSuffix::A).as_str().to_owned(), server.database(id)));
        let mut open = Vec::new();
        let logins = [account].into_iter().chain(login);
        for ((user, database), refusal_file) in logins.zip(handshake::refusal_files(data_dir)) {
            open.extend(judge(true, handshake::response(server, &user, &database, true).await?)?);
            if refusal_file.exists() {
                continue;
            }
            let without_tls = judge(false, handshake::response(server, &user, &database, false).await?)?;
            if without_tls.is_empty()
                && let Err(error) = disk::write_durably(&refusal_file, b"")
            {
                warn!(%error, "cannot record that the server demands TLS");
            }
            open.extend(without_tls);
        }
        self.passed = open.is_empty().then(|| (Instant::now(), tenant.is_some()));
        let finding = |(subject, remedy): (&str, &str)| found(Rule::OpenServer, None, subject, remedy);
        Ok(open.into_iter().map(finding).collect())
    }
}

/// Returns the weaknesses that one response reveals. `response` is `None` if the connection was closed, for example by
/// a proxy that requires TLS.
fn judge(tls: bool, response: Option<HbaProbeResult>) -> Result<Vec<(&'static str, &'static str)>, Error> {
    let inconclusive = |why: &str| Err(Error::retry("INCONCLUSIVE", format!("F15: the server {why}")));
    match (tls, response) {
        (true, None) => inconclusive("closed a connection with TLS"),
        // The server is full, starting or stopping.
        (_, Some(HbaProbeResult::Refused(code))) if code.starts_with("53") || code.starts_with("57") => {
            inconclusive(&format!("answered with {code}"))
        }
        (true, Some(HbaProbeResult::Admitted)) => Ok(vec![WITHOUT_PASSWORD]),
        (false, Some(HbaProbeResult::Admitted)) => Ok(vec![WITHOUT_TLS, WITHOUT_PASSWORD]),
        (false, Some(HbaProbeResult::AsksForPassword)) => Ok(vec![WITHOUT_TLS]),
        _ => Ok(Vec::new()),
    }
}

#[cfg(test)]
mod tests {
    use HbaProbeResult::{Admitted, AsksForPassword, Refused};

    use super::*;

    #[test]
    fn each_response_is_judged_as_safe_unsafe_or_inconclusive() {
        for (tls, response, expected) in [
            (true, Some(AsksForPassword), Some(vec![])),
            (true, Some(Admitted), Some(vec![WITHOUT_PASSWORD])),
            (true, None, None),
            (false, None, Some(vec![])),
            (false, Some(Refused("28000".into())), Some(vec![])),
            (false, Some(Refused("53300".into())), None),
            (false, Some(AsksForPassword), Some(vec![WITHOUT_TLS])),
            (false, Some(Admitted), Some(vec![WITHOUT_TLS, WITHOUT_PASSWORD])),
        ] {
            assert_eq!(judge(tls, response.clone()).ok(), expected, "{tls} {response:?}");
        }
    }
}
