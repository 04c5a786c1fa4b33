//! Connects to one of a NATS sink's servers, and switches to the next server after a failure.

use std::net::SocketAddr;
use std::sync::Arc;

use async_nats::{Client, ConnectError, ConnectErrorKind, ConnectOptions, Event};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use reeve_database::cdc::APPLICATION_NAME;
use reeve_domain::stream::allowed_hosts::Destination;
use reeve_proto::v1::SinkCredentials;
use reeve_storage::sink_tls::Tls;
use reeve_storage::webhook::resolve;
use zeroize::Zeroizing;

/// If no server accepts a connection, the message lists at most this many errors.
const ERRORS_MAX: usize = 3;

pub(super) struct Servers {
    /// The list is never empty. Its first server is either in use or will be tried next.
    list: Vec<Destination>,
    login: Login,
    tls: Tls,
    requires_tls: bool,
    /// The last error that the server sent on the current connection, such as a missing permission.
    server_error: Arc<Mutex<Option<String>>>,
}

enum Login {
    None,
    Token(String),
    Password(String, String),
    CredentialsFile(Zeroizing<String>),
}

impl Servers {
    /// `user` and `password` are still percent-encoded, as in the URL. A user without a password is treated as a token.
    pub(super) fn new(
        list: Vec<Destination>,
        user: &str,
        password: Option<&str>,
        given: &SinkCredentials,
        identity_pem: &str,
    ) -> Result<Servers, String> {
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        Ok(Servers {
            login: match password {
                _ if !given.nats_credentials.is_empty() => {
                    Login::CredentialsFile(Zeroizing::new(given.nats_credentials.clone()))
                }
                Some(password) => Login::Password(decode(user), decode(password)),
                None if user.is_empty() => Login::None,
                None => Login::Token(decode(user)),
            },
            tls: Tls::new(&given.ca_pem, identity_pem)?,
            requires_tls: list[0].scheme == "tls" || !given.ca_pem.is_empty() || !identity_pem.is_empty(),
            list,
            server_error: Arc::default(),
        })
    }

    pub(super) fn subject(&self) -> &str {
        self.list[0].path.trim_start_matches('/')
    }

    /// Returns an error message for a failure of the current server, and moves that server to the end of the list.
    pub(super) fn failed(&mut self, why: &str) -> String {
        let reported = self.server_error.lock().take();
        let reported = reported.map(|error| format!(" ({error})")).unwrap_or_default();
        let message = format!("{}: {why}{reported}", self.list[0]);
        self.list.rotate_left(1);
        message
    }

    /// Tries each server once.
    pub(super) async fn connect(&mut self) -> Result<Client, String> {
        let mut errors = Vec::new();
        for _ in 0..self.list.len() {
            self.server_error = Arc::default();
            match self.connect_to(&self.list[0]).await {
                Ok(client) => return Ok(client),
                Err(why) => errors.push(self.failed(&format!("cannot connect: {why}"))),
            }
        }
        errors.truncate(ERRORS_MAX);
        Err(errors.join("; "))
    }

    /// Connects to the server `to`, using only the addresses that `resolve` has checked. Any other addresses that the
    /// server advertises are ignored.
    async fn connect_to(&self, to: &Destination) -> Result<Client, String> {
        let addresses: Vec<SocketAddr> =
            resolve(&to.host, to.port).await.map_err(|error| error.to_string())?;
        let mut failure: Option<ConnectError> = None;
        for address in addresses {
            match self.options(to)?.connect(format!("nats://{address}")).await {
                Ok(client) => return Ok(client),
                // Do not replace an earlier error with an I/O error. The earlier error may come from a server that
                // answered, and such an error is more useful.
                Err(error) if failure.is_some() && error.kind() == ConnectErrorKind::Io => {}
                Err(error) => failure = Some(error),
            }
        }
        let error = failure.ok_or("it has no address")?;
        let advice = match error.kind() {
            ConnectErrorKind::AuthorizationViolation | ConnectErrorKind::Authentication => {
                Some("check --nats-creds, or the user and password in the URL")
            }
            _ => self.tls.advice(&error),
        };
        Err(advice.map_or_else(|| error.to_string(), |advice| format!("{error}; {advice}")))
    }

    fn options(&self, to: &Destination) -> Result<ConnectOptions, String> {
        let server_error = self.server_error.clone();
        let options = ConnectOptions::new()
            .name(APPLICATION_NAME)
            .ignore_discovered_servers()
            .max_reconnects(1_usize)
            .tls_client_config(self.tls.config())
            .tls_server_name(to.host.trim_matches(['[', ']']))
            .event_callback(move |event| {
                if let Event::ServerError(error) = event {
                    *server_error.lock() = Some(error.to_string());
                }
                std::future::ready(())
            });
        let options = match self.requires_tls {
            true => options.require_tls(true),
            false => options.tls_optional(),
        };
        Ok(match &self.login {
            Login::None => options,
            Login::Token(token) => options.token(token.clone()),
            Login::Password(user, password) => options.user_and_password(user.clone(), password.clone()),
            Login::CredentialsFile(text) => {
                options.credentials(text).map_err(|_| "the credentials file is not valid")?
            }
        })
    }
}
