//! Creates the login with which an admin reads a tenant's past on a scratch server.
//!
//! The scratch server has the catalogs of other tenants too, so the login gets privileges only in its own database.
//! Nothing is cleaned up, because the whole server is removed afterwards.

use reeve_domain::TenantId;
use reeve_domain::access::database_login::{Access, CONNECTIONS_MAX};
use reeve_domain::ids::LoginId;
use sqlx::Connection;
use zeroize::Zeroizing;

use super::reader;
use crate::backup::unlogged;
use crate::error::Error;
use crate::identifiers::{Ident, literal, ours, quoted};
use crate::scram::random_password;
use crate::server::Server;

/// The server's values of the settings that decide how times, numbers and text searches are read and printed. They
/// come from its files, because an admin session overrides some of them.
const SETTINGS: &str = "SELECT DISTINCT ON (lower(name)) lower(name), setting FROM pg_file_settings \
    WHERE error IS NULL AND lower(name) IN ('timezone', 'datestyle', 'intervalstyle', 'lc_monetary', 'lc_numeric', \
        'lc_time', 'default_text_search_config') \
    ORDER BY lower(name), seqno DESC";

/// A login in a tenant's past.
pub struct Login {
    pub role: Ident,
    pub password: Zeroizing<String>,
    /// The id that the tenant had then. See [`Server::database`] for its database's name.
    pub database: TenantId,
}

impl Login {
    /// Chooses a name and a password. The name is that of a read-only login, so that the guard against DDL applies.
    pub fn new(database: TenantId) -> Login {
        let role = Ident::login(&database, Access::ReadOnly, &LoginId::from_random(rand::random()));
        Login { role, password: random_password(), database }
    }

    /// The line for `pg_hba.conf` that admits the login to its database.
    pub fn hba_rule(&self, scratch: &Server) -> String {
        format!("local {} {} scram-sha-256\n", quoted(&scratch.database(&self.database)), self.role.as_str())
    }

    /// Creates the role on `scratch`, gives that server the time zone and formats of `live`, and makes it reload its
    /// files. Returns warnings about data that the WAL does not hold.
    pub async fn admit(&self, scratch: &Server, live: &Server) -> Result<Vec<String>, Error> {
        let database = &scratch.database(&self.database);
        let mut session = scratch.control(database).await?;
        // Keep the database's event triggers from firing. They may need a library that only the live server loads.
        let mut statements = vec!["SET LOCAL session_replication_role = replica".to_owned()];
        statements
            .extend(reader::setup(scratch, &mut session, &self.database, false).await?.unwrap_or_default());
        statements.extend(self.statements(scratch));
        scratch.in_one_transaction(database, &statements).await?;
        let warnings = unlogged::warnings(&mut session).await?;

        // The settings of the database and of its roles were replayed, and override these.
        let settings: Vec<(String, String)> = sqlx::query_as(SETTINGS).fetch_all(live).await?;
        for (name, value) in settings {
            let statement = format!("ALTER SYSTEM SET {name} = {}", literal(&value));
            sqlx::raw_sql(ours(statement)).execute(&mut session).await?;
        }
        sqlx::raw_sql("SELECT pg_reload_conf()").execute(&mut session).await?;
        session.close().await?;
        Ok(warnings)
    }

    fn statements(&self, scratch: &Server) -> [String; 5] {
        let (role, id) = (self.role.quoted(), &self.database);
        let (reader, verifier) = (Ident::reader(id), literal(&scratch.password_value(&self.password)));
        [
            format!(
                "CREATE ROLE {role} LOGIN INHERIT BYPASSRLS CONNECTION LIMIT {CONNECTIONS_MAX} PASSWORD {verifier} \
                 IN ROLE {}",
                reader.quoted()
            ),
            format!("ALTER ROLE {role} SET default_transaction_read_only = on"),
            format!("ALTER ROLE {role} SET lo_compat_privileges = off"),
            // A move may have closed the database at that time.
            format!("GRANT CONNECT ON DATABASE {} TO {role}", quoted(&scratch.database(id))),
            // The reader lacks tables with a restrictive policy, and those that a channel withholds from it. A repair
            // needs every table that the application can read.
            format!(
                "DO $reeve$ DECLARE object text; BEGIN
                    FOR object IN
                        SELECT format('USAGE ON SCHEMA %I', nspname) FROM pg_namespace
                        WHERE has_schema_privilege('{id}', oid, 'USAGE') AND NOT has_schema_privilege('{name}', oid, 'USAGE')
                        UNION ALL
                        SELECT format('SELECT ON %s', oid::regclass) FROM pg_class
                        WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v', 'm') AND relpersistence <> 't'
                            AND has_table_privilege('{id}', oid, 'SELECT') AND NOT has_table_privilege('{name}', oid, 'SELECT')
                    LOOP EXECUTE format('GRANT %s TO {role}', object); END LOOP;
                END $reeve$",
                name = reader.as_str()
            ),
        ]
    }
}
