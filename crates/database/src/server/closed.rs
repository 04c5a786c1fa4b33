//! Opens a session in a database that allows no connections, such as one that a restore has replaced.

use sqlx::PgConnection;

use super::Server;
use crate::error::Error;
use crate::identifiers::quoted;

impl Server {
    /// Like [`Server::control`]. A closed database stays closed to other sessions afterwards.
    pub async fn control_even_if_closed(&self, database: &str) -> Result<PgConnection, Error> {
        let is_open = sqlx::query_scalar("SELECT datallowconn FROM pg_database WHERE datname = $1");
        let is_open: bool = is_open.bind(database).fetch_one(self).await?;
        if is_open {
            return self.control(database).await;
        }
        let allow = |is_on: bool| [format!("ALTER DATABASE {} ALLOW_CONNECTIONS {is_on}", quoted(database))];
        self.execute_ending_blockers("postgres", &allow(true)).await?;
        let opened = self.control(database).await;
        self.execute_ending_blockers("postgres", &allow(false)).await?;
        opened
    }
}
