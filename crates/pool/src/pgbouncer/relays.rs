//! Connects PgBouncer to each external server through a Unix socket, behind which this process does the TLS.
//!
//! PgBouncer has one CA file and one `sslmode` for all servers. If PgBouncer connected to external servers itself, each
//! server's CA would be trusted for all the other servers too.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

use reeve_client::v1;
use reeve_pki::relay::{self, Target};
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio::time::sleep;

/// The pause after `accept` fails, for example because the process has run out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The sockets, which last as long as the pool.
pub(crate) struct Relays {
    folder: PathBuf,
    /// For each group, host and port: the number in the socket's name, and the server behind the socket.
    sockets: BTreeMap<(String, String, u16), (u32, watch::Sender<Target>)>,
}

impl Relays {
    pub(super) fn new(folder: PathBuf) -> Relays {
        Relays { folder, sockets: BTreeMap::new() }
    }

    /// Returns the tenant as PgBouncer must see it. An external tenant has a socket in place of its server.
    pub fn route(&mut self, tenant: &v1::Resolution) -> io::Result<v1::Resolution> {
        let Some(server) = tenant.write.as_ref().filter(|_| tenant.external) else {
            return Ok(tenant.clone());
        };
        let port = u16::try_from(server.port).map_err(io::Error::other)?;
        let target = Target::of_group(&server.host, port, &tenant.server_ca_pem);
        let key = (tenant.group.clone(), server.host.clone(), port);
        let number = match self.sockets.get(&key) {
            Some((number, current)) => {
                // The group's CA may have changed.
                current.send_replace(target);
                *number
            }
            None => {
                let number = u32::try_from(self.sockets.len() + 1).map_err(io::Error::other)?;
                let current = watch::Sender::new(target);
                tokio::spawn(accept(self.listen(number)?, current.subscribe()));
                self.sockets.insert(key, (number, current));
                number
            }
        };
        let socket = v1::Endpoint { host: self.folder.display().to_string(), port: number, ..server.clone() };
        Ok(v1::Resolution { write: Some(socket), ..tenant.clone() })
    }

    fn listen(&self, number: u32) -> io::Result<UnixListener> {
        let path = self.folder.join(format!(".s.PGSQL.{number}"));
        let listener = UnixListener::bind(&path)?;
        // PgBouncer may run as another user. The server still asks every connection for a password.
        fs::set_permissions(&path, Permissions::from_mode(0o666))?;
        Ok(listener)
    }
}

async fn accept(listener: UnixListener, current: watch::Receiver<Target>) {
    loop {
        let Ok((pgbouncer, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let target = current.borrow().clone();
        tokio::spawn(async move { relay::carry(pgbouncer, &target).await });
    }
}
