//! Detects a server's version, its hosting provider and the admin account's capabilities.

use sqlx::PgConnection;

use super::capabilities::Capabilities;
use super::connect;
use super::connector::Connector;
use super::settings::{OPTIONAL, SessionSettings, may_refuse_optional};
use crate::error::Error;

/// Each provider is recognised by its administrator role. Aurora has the same role as RDS, so the query also looks for
/// the function `aurora_version`.
const FACTS: &str = "SELECT current_setting('server_version_num')::integer / 10000, \
    CASE WHEN to_regrole('rds_superuser') IS NOT NULL \
            THEN CASE WHEN to_regproc('aurora_version') IS NULL THEN 'rds' ELSE 'aurora' END \
        WHEN to_regrole('cloudsqlsuperuser') IS NOT NULL THEN 'cloud-sql' \
        WHEN to_regrole('azure_pg_admin') IS NOT NULL THEN 'azure' ELSE '' END, \
    coalesce((SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()), false)";
const PROVIDERS: [&str; 4] = ["rds", "aurora", "cloud-sql", "azure"];

/// The measured properties of a server, which can change while the agent runs.
#[derive(Clone, Copy)]
pub(super) struct Facts {
    pub(super) capabilities: Capabilities,
    /// What the catalogs showed when the capabilities were last tried. `None` if they must be tried again.
    pub(super) tried: Option<Capabilities>,
    pub(super) provider: &'static str,
    pub(super) sees_tls: bool,
    /// Whether the server accepts the [`OPTIONAL`] settings.
    pub(super) accepts_optional: bool,
}

/// Logs in, and returns the server's major version and its facts. Repeats the trials behind the `known` capabilities
/// only if the catalogs have changed.
pub(super) async fn measure(connector: &Connector, known: Option<Facts>) -> Result<(u32, Facts), Error> {
    let options = connector.options(SessionSettings::peer(), &connector.account, "postgres");
    // A refusal is remembered, so that the server logs it only once.
    let mut accepts_optional = known.is_none_or(|known| known.accepts_optional);
    let first = if accepts_optional { options.clone().options(OPTIONAL) } else { options.clone() };
    let mut opened = connect(&first).await;
    if accepts_optional && opened.as_ref().is_err_and(may_refuse_optional) {
        accepts_optional = false;
        opened = connect(&options).await;
    }
    let mut session: PgConnection = opened.map_err(|error| {
        let error = match error {
            sqlx::Error::Database(_) => Error::of_login(error),
            // The error did not come from PostgreSQL: for example, the certificate could not be verified. Keep the
            // error's text, because the server's log does not explain such errors.
            other => Error::retry("CONNECTION", other),
        };
        error.of(format!("cannot log in as {}", connector.account))
    })?;
    let (major, provider, has_tls): (i32, String, bool) =
        sqlx::query_as(FACTS).fetch_one(&mut session).await?;
    let provider = PROVIDERS.into_iter().find(|known| *known == provider);
    let major = major.unsigned_abs();
    let listed = Capabilities::listed(&mut session, major).await?;
    let tried = match known.filter(|known| known.tried == Some(listed)) {
        Some(known) => Some(known.capabilities),
        None => listed.tried(&mut session, provider.is_some()).await?,
    };
    let facts = Facts {
        capabilities: tried.unwrap_or(listed),
        tried: tried.map(|_| listed),
        provider: provider.unwrap_or_default(),
        sees_tls: has_tls || !connector.uses_tls(),
        accepts_optional,
    };
    Ok((major, facts))
}
