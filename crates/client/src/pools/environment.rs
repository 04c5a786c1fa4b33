//! Keeps libpq's environment variables from redirecting a tenant's pool.
//!
//! sqlx reads these variables into every `PgConnectOptions`. The pool overwrites host, port, database, user, password
//! and TLS mode, but sqlx has no way to unset `PGHOSTADDR` or `PGOPTIONS`.

use std::{io, net::IpAddr, time::Duration};

use sqlx::postgres::PgConnectOptions;
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};

use crate::Error;

/// The timeout for trying one address, when a host name resolves to several addresses.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Cancels the effect of `PGHOSTADDR` and `PGOPTIONS`. If neither is set, the options are returned unchanged.
pub(super) async fn ignore(mut options: PgConnectOptions) -> Result<PgConnectOptions, Error> {
    if options.get_options().is_some() {
        // sqlx can append to the `options` startup parameter, but cannot clear it. The startup message separates
        // names and values with NUL bytes. Appending `\0options\0` therefore ends the first `options` parameter and
        // adds a second, empty one. PostgreSQL uses only the second.
        //
        // As a safeguard, the first parameter ends with the unknown setting `pgoptions_is_ignored`. If PostgreSQL
        // ever used that parameter, the login would fail.
        options = options.options([("pgoptions_is_ignored", "\0options\0")]);
    }
    if pins_address() {
        let host = options.get_host();
        let address = address_of(host, options.get_port()).await;
        let address = address.map_err(|error| Error::Invalid {
            what: "PGHOSTADDR",
            why: format!("unset this variable; the DNS lookup of {host} to override it failed ({error})"),
        })?;
        options = options.hostaddr(address);
    }
    Ok(options)
}

/// Whether `PGHOSTADDR` is set. If so, every `PgConnectOptions` contains a fixed address that overrides the host name.
pub(super) fn pins_address() -> bool {
    std::env::var_os("PGHOSTADDR").is_some()
}

/// Resolves `host` and returns the first address that accepts a connection. Falls back to the last address.
async fn address_of(host: &str, port: u16) -> io::Result<IpAddr> {
    let mut addresses: Vec<_> = lookup_host((host.trim_matches(['[', ']']), port)).await?.collect();
    let last = addresses.pop().ok_or(io::ErrorKind::NotFound)?;
    for address in addresses {
        if let Ok(Ok(_)) = timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await {
            return Ok(address.ip());
        }
    }
    Ok(last.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_host_name_resolves_to_the_address_that_the_server_listens_on() {
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listening = server.local_addr().unwrap();
        for host in ["localhost", "127.0.0.1"] {
            assert_eq!(address_of(host, listening.port()).await.unwrap(), listening.ip());
        }
    }
}
