//! Begins a login on an external server, to see whether the server demands a password and TLS.
//!
//! No password is sent, so a provider that bans addresses after wrong passwords has nothing to count.

use std::path::{Path, PathBuf};

use reeve_database::server::connector::Transport;
use reeve_database::{Error, Server};
use reeve_host::hba::probe::{HbaProbe, HbaProbeResult};

use super::address;
use super::login::UNSUITABLE;

/// The server's first response to a login. `None` if the server closes the connection.
pub async fn response(
    server: &Server,
    user: &str,
    database: &str,
    tls: bool,
) -> Result<Option<HbaProbeResult>, Error> {
    let connector = server.connector();
    let Transport::Tls { host, ca, verify, .. } = &connector.transport else {
        return Err(Error::permanent("CONNECTION", "an external server is reached over TLS"));
    };
    let attempt = HbaProbe {
        host: host.clone(),
        port: connector.port,
        ca: ca.clone(),
        verify: *verify,
        certified_name: None,
        user: user.to_owned(),
        database: database.to_owned(),
        replication: None,
        tls,
    };
    attempt.response().await
}

/// Refuses a server that asks for no password, since each tenant could then log in as any other tenant.
pub(super) async fn refuse_passwordless(server: &Server, host: &str) -> Result<(), Error> {
    let (account, address) = (&server.connector().account, address(host, server.connector().port));
    match response(server, account, "postgres", true).await? {
        Some(HbaProbeResult::AsksForPassword) => Ok(()),
        Some(HbaProbeResult::Admitted) => Err(Error::permanent(
            UNSUITABLE,
            format!(
                "{address} lets the account in with any password, so tenants would not be isolated. Replace `trust` \
                 with `scram-sha-256` in its pg_hba.conf. For development, set external.allow_passwordless \
                 (--allow-passwordless)"
            ),
        )),
        Some(HbaProbeResult::Refused(_)) | None => Err(Error::retry(
            "CONNECTION",
            format!("{address} ended a login before it asked for the password"),
        )),
    }
}

/// Two empty files in the agent's data directory. The first exists once the server has refused the account without
/// TLS, and the second once it has refused a tenant without TLS.
pub fn refusal_files(data_dir: &Path) -> [PathBuf; 2] {
    ["account-needs-tls", "tenants-need-tls"].map(|name| data_dir.join(name))
}
