//! Logs in as a tenant, the way its services do.

use reeve_database::Error;
use reeve_database::identifiers::{Ident, RoleSuffix};
use reeve_database::server::settings::SessionSettings;
use reeve_database::server::{PROBE, connect};
use reeve_domain::TenantId;
use sqlx::PgConnection;
use sqlx::postgres::{PgConnectOptions, PgSslMode};

use super::Host;
use crate::audit_log::probes;

const NOT_ADMITTED: &str = "28000";

impl Host {
    /// Logs in with one of the tenant's roles and `sslmode=verify-full`, as the tenant's services do. If the tenant is
    /// blocked, its HBA rule requires a client certificate, so the agent presents its own certificate.
    pub async fn as_tenant(
        &self,
        tenant: &TenantId,
        login: RoleSuffix,
        password: &str,
    ) -> Result<PgConnection, Error> {
        let settings = &self.installation.settings;
        let options = self
            .server
            .with_optional(SessionSettings::unprivileged(self.server.connector().major))
            .with([("role", "none"), ("statement_timeout", "5s"), ("lock_timeout", "2s")])
            .connect_options()
            .host(settings.own_host())
            .port(settings.port)
            .username(Ident::role(tenant, login).as_str())
            .password(password)
            .database(&self.server.database(tenant))
            .application_name(PROBE);
        let options = match self.members.kept_certificate().is_some() {
            false => options.ssl_mode(PgSslMode::VerifyFull).ssl_root_cert(&settings.tls.ca),
            // sqlx refuses some certificates that libpq and Reeve's clients accept, such as a self-signed CA. So a
            // probe verifies a taken-over server's own certificate, before any password is sent.
            true => {
                self.hba.probe(tenant).go().await?;
                options.ssl_mode(PgSslMode::Require)
            }
        };
        let as_agent =
            options.clone().ssl_client_cert(&settings.tls.agent_cert).ssl_client_key(&settings.tls.agent_key);
        if self.hba.is_blocked(tenant) {
            return log_in(&as_agent).await;
        }
        match log_in(&options).await {
            // Retry with the certificate. The tenant may have just been blocked, or PostgreSQL may not have reloaded
            // since a block was lifted.
            Err(error) if error.code() == NOT_ADMITTED => log_in(&as_agent).await.map_err(|_| error),
            opened => opened,
        }
    }
}

/// Logs in. A refusal is noted, so that it does not count as an error of the tenant's application.
async fn log_in(options: &PgConnectOptions) -> Result<PgConnection, Error> {
    let opened = connect(options).await.map_err(Error::of_login);
    opened.inspect_err(|_| probes::note_refused_login(options.get_username()))
}
