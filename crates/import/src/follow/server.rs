//! Lists the databases of a source server.

use futures::future::LocalBoxFuture;
use reeve_database::identifiers::tenant_of;
use reeve_database::online::source::Source;
use reeve_database::provision::CANARY;
use sqlx::PgConnection;

use super::FollowError;
use super::closure::{self, Closure};
use super::source::{failed, probe, refused};
use super::url::{Address, with_database};

const DATABASES: &str = "SELECT datname::text, datallowconn, coalesce(shobj_description(oid, 'pg_database'), '') \
    FROM pg_database WHERE NOT datistemplate ORDER BY 1";

pub struct Database {
    pub name: String,
    /// It refuses connections, as it does after the switch of an import.
    pub is_closed: bool,
    /// The import that closed it, if one did.
    pub closure: Option<Closure>,
}

/// Lists the databases of the server that `url` names. The databases of Reeve and of its tenants are left out, because
/// the server may also be an external server of the fleet.
pub fn databases(url: &str) -> LocalBoxFuture<'_, Result<Vec<Database>, FollowError>> {
    Box::pin(async move {
        let given = Address::parse(url)?;
        let (_, mut session) = connect_to_first(url, &[given.database.as_str(), "postgres"]).await?;
        let rows: Vec<(String, bool, String)> =
            sqlx::query_as(DATABASES).fetch_all(&mut session).await.map_err(refused)?;
        let rows = rows.into_iter().filter(|(name, ..)| tenant_of(name).is_none() && name != CANARY);
        let database = |(name, is_open, comment): (String, bool, String)| Database {
            name,
            is_closed: !is_open,
            closure: closure::parse(&comment).0.filter(|_| !is_open),
        };
        Ok(rows.map(database).collect())
    })
}

/// Connects to the first of these databases that accepts the login of `url`. Otherwise returns the last error.
pub(super) async fn connect_to_first(
    url: &str,
    names: &[&str],
) -> Result<(Source, PgConnection), FollowError> {
    let given = Address::parse(url)?;
    let mut last = FollowError::NoDatabase;
    for name in names {
        // Parse the URL again, because the password file may have an entry for each database.
        let mut address = Address::parse(&with_database(url, name))?;
        address.password = address.password.take().or_else(|| given.password.clone());
        let options = address.options();
        match probe(&options, &address).await {
            // Only following needs a recent version.
            Ok(_) | Err(FollowError::SourceTooOld { .. }) => {
                let place = Source::foreign(options, "");
                let session = place.admin().await.map_err(failed)?;
                return Ok((place, session));
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}
