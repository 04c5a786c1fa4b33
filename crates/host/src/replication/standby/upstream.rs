//! Connects a standby to its primary, and queries the primary's identity, timeline and WAL.

use std::path::PathBuf;
use std::time::Duration;

use reeve_database::Error;
use reeve_database::roles::REPLICATOR;
use reeve_database::server::settings::SessionSettings;
use sqlx::postgres::PgSslMode;
use sqlx::{ConnectOptions, PgConnection};

use crate::handle::Host;
use crate::replication::timeline::{History, Segment};
use crate::replication::topology::Topology;

const TIMEOUT: Duration = Duration::from_secs(5);

/// The third column is the name of the current WAL segment, whose first eight digits are the current timeline. The
/// fourth column is the timeline of the last checkpoint.
const FACTS: &str = "SELECT (SELECT system_identifier::text FROM pg_control_system()), \
    current_setting('server_version_num')::int / 10000, \
    CASE WHEN NOT pg_is_in_recovery() THEN pg_walfile_name(pg_current_wal_lsn()) END, \
    (SELECT timeline_id FROM pg_control_checkpoint())";

/// Where the primary is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::replication) struct Upstream {
    pub name: String,
    host: String,
    port: u16,
    /// The folder with the TLS certificates for the connection.
    folder: PathBuf,
}

/// The primary's identity and timeline.
pub(super) struct Facts {
    pub system_identifier: String,
    pub major_version: i32,
    /// `None` until the server has been promoted.
    pub timeline: Option<u32>,
    /// Whether the primary has made a checkpoint on its current timeline. `pg_rewind` needs such a checkpoint.
    pub has_checkpoint: bool,
}

/// A session with the primary.
pub(super) struct Session {
    pub upstream: Upstream,
    connection: PgConnection,
}

impl Upstream {
    pub(in crate::replication) fn of(topology: &Topology, host: &Host) -> Result<Upstream, Error> {
        let name = topology.upstream.clone().unwrap_or_default();
        let peer = topology.peers.iter().find(|peer| peer.name == name);
        let unknown =
            || Error::retry("UPSTREAM", format!("the primary {name} has not advertised an address"));
        let (address, port) = peer.and_then(|peer| peer.address.clone()).ok_or_else(unknown)?;
        Ok(Upstream { name, host: address, port, folder: host.installation().work_folder() })
    }

    /// A connection string for `libpq`.
    pub(in crate::replication) fn conninfo(&self, application_name: &str) -> String {
        let file = |name: &str| self.folder.join(name).display().to_string();
        let values = [
            ("host", self.host.clone()),
            ("sslrootcert", file("root.crt")),
            ("sslcert", file("client.crt")),
            ("sslkey", file("client.key")),
            ("application_name", application_name.to_owned()),
        ];
        let quote = |value: &str| value.replace('\\', r"\\").replace('\'', r"\'");
        let quoted = values.map(|(key, value)| format!("{key}='{}' ", quote(&value)));
        format!(
            "{}port={} user={REPLICATOR} dbname=postgres sslmode=verify-full gssencmode=disable connect_timeout=5 \
             keepalives_idle=5 keepalives_interval=1 keepalives_count=5 tcp_user_timeout=10000",
            quoted.concat(),
            self.port
        )
    }

    pub(super) async fn connect(self) -> Result<Session, Error> {
        let options = SessionSettings::peer()
            .connect_options()
            .host(&self.host)
            .port(self.port)
            .username(REPLICATOR)
            .database("postgres")
            .application_name("reeve-agent")
            .ssl_mode(PgSslMode::VerifyFull)
            .ssl_root_cert(self.folder.join("root.crt"))
            .ssl_client_cert(self.folder.join("client.crt"))
            .ssl_client_key(self.folder.join("client.key"))
            .disable_statement_logging();
        let connection = self.ask(options.connect()).await?;
        Ok(Session { upstream: self, connection })
    }

    /// Runs one query. The errors of these queries contain no tenant data, so they are returned in full.
    async fn ask<T>(&self, call: impl Future<Output = sqlx::Result<T>>) -> Result<T, Error> {
        let why = match tokio::time::timeout(TIMEOUT, call).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no answer within {} s", TIMEOUT.as_secs()),
        };
        let Upstream { name, host, port, .. } = self;
        let message = format!("cannot query the primary {name} at {host}:{port}: {why}");
        Err(Error::retry("UPSTREAM", message))
    }
}

impl Session {
    pub(super) async fn facts(&mut self) -> Result<Facts, Error> {
        let query = sqlx::query_as(FACTS).fetch_one(&mut self.connection);
        let row: (String, i32, Option<String>, i32) = self.upstream.ask(query).await?;
        let timeline = row.2.as_deref().and_then(Segment::parse).map(|s| s.timeline);
        Ok(Facts {
            system_identifier: row.0,
            major_version: row.1,
            timeline,
            has_checkpoint: timeline == u32::try_from(row.3).ok(),
        })
    }

    pub(super) async fn history(&mut self, timeline: u32) -> Result<History, Error> {
        let mut bytes: Vec<u8> = Vec::new();
        if let Some(file) = History::file(timeline) {
            let query = sqlx::query_scalar("SELECT pg_read_binary_file($1)").bind(file);
            bytes = self.upstream.ask(query.fetch_one(&mut self.connection)).await?;
        }
        Ok(History::parse(timeline, &String::from_utf8_lossy(&bytes))?)
    }

    /// The OID and the folder of each tablespace outside the data directory.
    pub(super) async fn tablespaces(&mut self) -> Result<Vec<(i64, String)>, Error> {
        let query = sqlx::query_as(
            "SELECT oid::int8, pg_tablespace_location(oid) FROM pg_tablespace \
             WHERE pg_tablespace_location(oid) LIKE '/%'",
        );
        self.upstream.ask(query.fetch_all(&mut self.connection)).await
    }

    /// Whether the primary has removed the WAL at this position.
    pub(super) async fn has_removed(&mut self, lsn: u64) -> Result<bool, Error> {
        let query = sqlx::query_scalar("SELECT pg_ls_dir('pg_wal', false, false)");
        let names: Vec<String> = self.upstream.ask(query.fetch_all(&mut self.connection)).await?;
        let starts = names.iter().filter_map(|name| Some(Segment::parse(name)?.start));
        Ok(starts.min().is_some_and(|oldest| oldest > lsn))
    }
}
