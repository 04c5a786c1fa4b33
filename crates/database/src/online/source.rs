//! The source database of a move or an import, and the three kinds of session that are opened there: admin, reader and
//! replication.

use reeve_domain::TenantId;
use sqlx::PgConnection;
use sqlx::postgres::PgConnectOptions;

use crate::cdc::connection::{Connection, Login};
use crate::cdc::value;
use crate::error::Error;
use crate::identifiers::ours;
use crate::roles::{self, DUMP_ROLE};
use crate::server::settings::SessionSettings;
use crate::server::{BULK_LOCK_TIMEOUT, Server, connect, foreign};

/// The prefix of the name of a move's slot and publication. The rest is the operation's id, as 16 hex digits.
pub const PREFIX: &str = "reeve_move_";
/// The `application_name` of the sessions on a foreign server, which is a server that Reeve does not manage.
pub const APPLICATION_NAME: &str = "reeve-import";

/// Settings for sessions on a foreign server. If a connection is lost, the server keeps its temporary slot until the
/// server detects the loss. With these TCP keepalives, that takes only a few minutes.
const FOREIGN_SETTINGS: [(&str, &str); 4] = [
    ("tcp_keepalives_idle", "60"),
    ("tcp_keepalives_interval", "10"),
    ("tcp_keepalives_count", "12"),
    // A row security policy must raise an error instead of hiding rows.
    ("row_security", "off"),
];

/// A tenant's database on the agent's server, or any database on a foreign server. Cheap to clone.
#[derive(Clone)]
pub struct Source {
    place: Place,
    name: String,
}

#[derive(Clone)]
enum Place {
    Tenant(Server, TenantId),
    Foreign(Box<PgConnectOptions>),
}

/// Whether this is the name of a move's slot and publication.
pub fn is_name(name: &str) -> bool {
    let is_digit = |c: char| matches!(c, '0'..='9' | 'a'..='f');
    name.strip_prefix(PREFIX).is_some_and(|id| id.len() == 16 && id.chars().all(is_digit))
}

impl Source {
    /// A tenant's database on the agent's server. `name` is the name of the move's slot and publication.
    pub fn of_tenant(server: &Server, tenant: &TenantId, name: &str) -> Source {
        Source { place: Place::Tenant(server.clone(), tenant.clone()), name: name.to_owned() }
    }

    /// A database on PostgreSQL 13 or later. All sessions use this one login.
    pub fn foreign(options: PgConnectOptions, name: &str) -> Source {
        Source {
            place: Place::Foreign(Box::new(options.application_name(APPLICATION_NAME))),
            name: name.to_owned(),
        }
    }

    /// The same database, but with the slot and publication name of another move.
    pub fn named(&self, name: &str) -> Source {
        Source { place: self.place.clone(), name: name.to_owned() }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Validates and returns the name of the slot and publication. The result can be used in a statement without
    /// quoting.
    pub(super) fn checked_name(&self) -> Result<&str, Error> {
        match is_name(&self.name) {
            true => Ok(&self.name),
            false => Err(Error::permanent(
                "BAD_ORDER",
                format!("{:?} is not the name of a move's slot", self.name),
            )),
        }
    }

    /// `None` for a foreign source.
    pub fn server(&self) -> Option<&Server> {
        match &self.place {
            Place::Tenant(server, _) => Some(server),
            Place::Foreign(_) => None,
        }
    }

    /// A session that may alter the tables. It must not read their rows, because reading them could run the tenant's
    /// code.
    pub async fn admin(&self) -> Result<PgConnection, Error> {
        match &self.place {
            Place::Tenant(server, tenant) => server.control(&server.database(tenant)).await,
            Place::Foreign(options) => open_foreign(options, ("statement_timeout", "50s")).await,
        }
    }

    /// A session that can read all rows, with the same settings as a dump.
    pub async fn reader(&self) -> Result<PgConnection, Error> {
        match &self.place {
            Place::Tenant(server, tenant) => {
                let database = server.database(tenant);
                roles::admit_dump(server, &database).await?;
                Ok(connect(&server.bulk_options(DUMP_ROLE, &database)).await?)
            }
            Place::Foreign(options) => open_foreign(options, ("lock_timeout", BULK_LOCK_TIMEOUT)).await,
        }
    }

    /// A replication connection for this move's publication. It formats values in the same way as a change stream.
    pub async fn replication(&self) -> Result<Connection, Error> {
        let mut connection = match &self.place {
            Place::Tenant(server, tenant) => Connection::as_account(server, &server.database(tenant)).await?,
            Place::Foreign(options) => replicate_foreign(options).await?,
        };
        connection.use_for_move(self.checked_name()?).await?;
        Ok(connection)
    }
}

/// The settings for a session on a foreign server. They are applied after connecting, because the server's version is
/// unknown, and PostgreSQL refuses a connection whose options name an unknown setting.
fn foreign_settings(extra: (&'static str, &str)) -> SessionSettings {
    SessionSettings::unprivileged(u32::MAX).with(FOREIGN_SETTINGS).with([extra])
}

async fn open_foreign(
    options: &PgConnectOptions,
    extra: (&'static str, &str),
) -> Result<PgConnection, Error> {
    let mut session = connect(options).await.map_err(|error| match error {
        sqlx::Error::Database(_) => Error::from(error).of("cannot log in to the source"),
        // This is a client-side error, such as a certificate that cannot be verified. Keep its text, because the
        // server's log does not explain such errors.
        other => Error::retry("CONNECTION", format!("cannot connect to the source: {other}")),
    })?;
    sqlx::raw_sql(ours(foreign_settings(extra).statement())).execute(&mut session).await?;
    Ok(session)
}

async fn replicate_foreign(options: &PgConnectOptions) -> Result<Connection, Error> {
    let socket = foreign::open(options)
        .await
        .map_err(|error| Error::retry("CONNECTION", format!("cannot connect to the source: {error}")))?;
    let login = Login {
        user: options.get_username(),
        database: options.get_database().unwrap_or(options.get_username()),
        application_name: APPLICATION_NAME,
        options: options.get_options().unwrap_or_default(),
        password: foreign::password(options),
        needs_scram: false,
    };
    let mut connection = Connection::log_in(socket, login).await?;
    // Disable `wal_sender_timeout`, so that the source does not end the session when the target is slow.
    let settings = foreign_settings(("wal_sender_timeout", "0")).with(value::SETTINGS);
    connection.execute(&settings.statement()).await?;
    Ok(connection)
}
