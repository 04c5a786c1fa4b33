//! Local servers that behave as the providers document it.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use reeve_local::provider::{Options, Provider, TlsForwarder};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// The administrator that the provider creates for its customer.
pub const CUSTOMER: &str = "customer";
const HASH_REFUSAL: &str =
    "DO $$ BEGIN RAISE 'Neon only supports being given plaintext passwords' USING ERRCODE = 'XX000'; END $$";

pub struct Imitation {
    /// The name of the region, the group, the channel and the tenant.
    pub name: &'static str,
    /// The recipe's heading.
    pub heading: &'static str,
    /// Which of the recipe's invitations to use, counted from 0.
    pub invitation: usize,
    /// The host to connect to.
    pub host: &'static str,
    /// The alternative name in the server's certificate. Empty for none.
    pub certificate_name: &'static str,
    /// SQL that creates the provider's roles and functions.
    pub setup: &'static str,
    /// The owner of the schema `public` in each new database. Empty for PostgreSQL's default.
    pub owner_of_public: &'static str,
    pub has_reader: bool,
    pub refuses_hashes: bool,
    /// A part of the recipe, a wrong replacement for it, and the texts that the failed join must then show.
    pub mistake: Option<(&'static str, &'static str, [&'static str; 2])>,
}

const STOCK: Imitation = Imitation {
    name: "",
    heading: "",
    invitation: 0,
    host: "localhost",
    certificate_name: "localhost",
    setup: "",
    owner_of_public: "",
    has_reader: false,
    refuses_hashes: false,
    mistake: None,
};

const CLOUD_SQL: Imitation = Imitation {
    heading: "Cloud SQL",
    setup: "CREATE ROLE cloudsqlsuperuser CREATEROLE CREATEDB IN ROLE pg_monitor, pg_signal_backend ADMIN customer",
    owner_of_public: "cloudsqlsuperuser",
    ..STOCK
};

pub const ALL: [Imitation; 7] = [
    Imitation {
        name: "rds",
        heading: "RDS",
        // The catalogs claim SELECT on pg_authid, but the query is refused.
        setup: "CREATE ROLE rds_replication; \
            CREATE ROLE rds_superuser IN ROLE pg_monitor, pg_signal_backend, rds_replication ADMIN customer; \
            ALTER FUNCTION has_table_privilege(text, text) RENAME TO really_has_table_privilege; \
            CREATE FUNCTION pg_catalog.has_table_privilege(text, text) RETURNS boolean \
                RETURN $1 = 'pg_authid' OR really_has_table_privilege($1, $2)",
        ..STOCK
    },
    Imitation {
        name: "aurora",
        heading: "Aurora",
        // A replica refuses to report its WAL position. By default, every instance refuses to report its checkpoint.
        setup: "CREATE ROLE rds_superuser IN ROLE pg_monitor, pg_signal_backend, pg_read_all_data ADMIN customer; \
            CREATE FUNCTION pg_catalog.aurora_version() RETURNS text RETURN '17.4.0'; \
            ALTER FUNCTION pg_control_checkpoint() RENAME TO real_control_checkpoint; \
            CREATE FUNCTION pg_catalog.pg_control_checkpoint(OUT redo_lsn pg_lsn, OUT timeline_id int) LANGUAGE plpgsql \
                AS $$ BEGIN RAISE 'wal_level must be set to logical' USING ERRCODE = '55000'; END $$; \
            REVOKE EXECUTE ON FUNCTION pg_last_wal_replay_lsn() FROM PUBLIC",
        has_reader: true,
        ..STOCK
    },
    Imitation { name: "cloud-sql-own-ca", host: "127.0.0.1", certificate_name: "", ..CLOUD_SQL },
    Imitation { name: "cloud-sql-shared-ca", invitation: 1, certificate_name: "localhost.", ..CLOUD_SQL },
    Imitation {
        name: "azure",
        heading: "Azure",
        setup: "CREATE ROLE azure_pg_admin ADMIN customer; ALTER ROLE customer BYPASSRLS; \
            GRANT pg_monitor, pg_signal_backend TO azure_pg_admin WITH ADMIN OPTION",
        owner_of_public: "azure_pg_admin",
        mistake: Some((
            "azure_pg_admin",
            "pg_monitor, pg_signal_backend",
            ["cannot create a scratch tenant", "azure_pg_admin"],
        )),
        ..STOCK
    },
    Imitation {
        name: "supabase",
        heading: "Supabase",
        setup: "CREATE ROLE supabase_admin SUPERUSER; ALTER ROLE customer BYPASSRLS REPLICATION; \
            GRANT pg_monitor, pg_signal_backend, pg_read_all_data TO customer WITH ADMIN OPTION",
        ..STOCK
    },
    Imitation {
        name: "neon",
        heading: "Neon",
        setup: "CREATE ROLE neon_superuser ROLE customer; ALTER ROLE customer BYPASSRLS REPLICATION; \
            GRANT pg_monitor, pg_signal_backend TO neon_superuser WITH ADMIN OPTION",
        refuses_hashes: true,
        mistake: Some(("--plain-passwords", "", ["being given plaintext passwords", "--plain-passwords"])),
        ..STOCK
    },
];

/// A running imitation.
pub struct Server {
    pub provider: Provider,
    /// The port that clients connect to.
    pub port: u16,
    _forwarder: Option<TlsForwarder>,
    dir: TempDir,
}

impl Server {
    pub async fn start(imitation: &Imitation, bin_dir: &str) -> Result<Server> {
        let dir = tempfile::tempdir()?;
        issue_certificate(dir.path(), imitation.certificate_name)?;
        let options = Options {
            replica: imitation.has_reader,
            plain_text: imitation.refuses_hashes,
            settings: vec!["fsync = off".to_owned()],
            bin_dir: Some(bin_dir.into()),
            dir: Some(dir.path().to_owned()),
            ..Options::default()
        };
        let provider = Provider::start(options).await?;
        let setup = format!("CREATE ROLE {CUSTOMER} LOGIN CREATEROLE CREATEDB; {}", imitation.setup);
        provider.sql("postgres", &setup).await?;
        if !imitation.owner_of_public.is_empty() {
            let owner = imitation.owner_of_public;
            let give = format!("ALTER SCHEMA public OWNER TO {owner}; GRANT ALL ON SCHEMA public TO PUBLIC");
            provider.sql("postgres", "ALTER DATABASE template0 ALLOW_CONNECTIONS true").await?;
            provider.sql("template0", &give).await?;
            provider.sql("postgres", "ALTER DATABASE template0 ALLOW_CONNECTIONS false").await?;
        }
        let direct = provider.postgres().port();
        let forwarder = match imitation.refuses_hashes {
            true => Some(TlsForwarder::start(dir.path(), refuse_hashes(direct).await?).await?),
            false => None,
        };
        let port = forwarder.as_ref().map_or(direct, TlsForwarder::port);
        Ok(Server { provider, port, _forwarder: forwarder, dir })
    }

    pub fn ca_file(&self) -> PathBuf {
        self.dir.path().join("ca.crt")
    }

    /// The lines in which the primary and the replica have logged a failed statement or a refused login.
    pub fn refusals(&self) -> Result<Vec<String>> {
        let marks = ["ERROR:", "authentication failed", "no pg_hba.conf entry", "permission denied"];
        let mut found = Vec::new();
        for postgres in [self.provider.postgres()].into_iter().chain(self.provider.replica()) {
            let log = fs::read_to_string(postgres.data_dir().join("server.log"))?;
            let lines = log.lines().filter(|line| marks.iter().any(|mark| line.contains(mark)));
            found.extend(lines.map(str::to_owned));
        }
        Ok(found)
    }
}

/// Writes a CA and a server certificate, which [`Provider`] then uses instead of its own.
fn issue_certificate(dir: &Path, name: &str) -> Result<()> {
    let mut server =
        "-subj /CN=project:instance -CA ca.crt -CAkey ca.key -keyout server.key -out server.crt \
        -addext basicConstraints=CA:FALSE"
            .to_owned();
    if !name.is_empty() {
        server += &format!(" -addext subjectAltName=DNS:{name}");
    }
    for words in ["-subj /CN=provider -keyout ca.key -out ca.crt", server.as_str()] {
        let mut openssl = Command::new("openssl");
        openssl.args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes".split(' '));
        let ran = openssl.args(words.split(' ')).current_dir(dir).output()?;
        ensure!(ran.status.success(), "{ran:?}");
    }
    Ok(())
}

/// Starts a proxy that makes a transaction fail at its commit if the transaction sets a hashed password.
async fn refuse_hashes(port: u16) -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, port));
        }
    });
    Ok(address)
}

async fn relay(mut client: TcpStream, port: u16) -> io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
        (client.split(), server.split());
    let requests = async {
        // The first message has no type.
        let mut kind: Option<u8> = None;
        while let Ok(length) = from_client.read_u32().await {
            let mut body = vec![0; (length as usize).saturating_sub(4)];
            from_client.read_exact(&mut body).await?;
            let text = String::from_utf8_lossy(&body).into_owned();
            if kind == Some(b'Q') && text.contains("PASSWORD 'SCRAM-SHA-256$") {
                body = text.replace("COMMIT", &format!("{HASH_REFUSAL}; COMMIT")).into_bytes();
            }
            let mut message = Vec::from_iter(kind);
            message.extend((body.len() as u32 + 4).to_be_bytes());
            message.extend(body);
            to_server.write_all(&message).await?;
            kind = Some(from_client.read_u8().await?);
        }
        Ok::<(), io::Error>(())
    };
    tokio::select! {
        ended = requests => ended,
        ended = tokio::io::copy(&mut from_server, &mut to_client) => ended.map(drop),
    }
}
