//! `reeve tenant import --follow` from PostgreSQL 13, from a standby, through a pooler and over TLS.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use reeve_local::until;
use reeve_pki::{Issuer, KeyRequest, Kind, SpiffeId, Usage, ca};

use crate::backups::fixture::small_fleet;
use crate::migrations::fixture::{Channel, conda};
use crate::online::TIMEOUT;
use crate::online::import::old_server::{DATABASE, ENCODED_PASSWORD, OldServer, PASSWORD, Running, succeed};
use crate::online::import::{LOGICAL, channel, import, no_write_is_lost};

const PGBOUNCER: &str = "/usr/sbin/pgbouncer";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_latin1_database_is_imported_from_postgresql_13_with_md5_and_a_password_file() -> Result<()> {
    let Some(bin) = conda(&["postgres-13", "postgresql=13"])? else {
        return Ok(reeve_support::skip("install micromamba, to get PostgreSQL 13")?);
    };
    let fleet = small_fleet().regions(["vn"]).start().await?;
    let app = channel(&fleet).await?;
    let hostile =
        "statement_timeout = 5s\nidle_in_transaction_session_timeout = 200ms\nDateStyle = 'SQL, DMY'";
    let old = OldServer::start_from(Path::new(&bin), &format!("{LOGICAL}\n{hostile}"))?;
    old.create_customer("ENCODING 'LATIN1'")?;
    old.sql(DATABASE, "CREATE PUBLICATION theirs FOR TABLE invoice")?;

    let url = format!("postgres://app@127.0.0.1:{}/{DATABASE}?sslmode=prefer", old.port);
    let refused = Running::start(&mut import(&app, "acme", &url, ""))?;
    refused.expect(1, &["PGPASSWORD"]).await?;
    let file = old.folder().join("pgpass");
    fs::write(&file, format!("127.0.0.1:*:{DATABASE}:app:{}\n", PASSWORD.replace(':', "\\:")))?;
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600))?;
    let mut command = import(&app, "acme", &url, "--switch manual");
    command.env("PGPASSFILE", file);
    no_write_is_lost(&app, &old, command).await?;
    ensure!(old.sql(DATABASE, "SELECT pubname FROM pg_publication")? == "theirs");
    let published = "SELECT pubname, tablename FROM pg_publication_tables";
    app.expect_sql("acme", published, "theirs|invoice").await?;
    app.expect("tenant get acme -o json", 0, &["SQL, DMY"])?;
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_and_a_pooler_are_refused_and_a_former_tenant_is_imported() -> Result<()> {
    let fleet = small_fleet().regions(["vn"]).start().await?;
    let app = channel(&fleet).await?;
    let old = OldServer::start(LOGICAL)?;
    old.create_customer("")?;
    let standby = old.standby()?;
    let refused = Running::start(&mut import(&app, "acme", &standby.url(), ""))?;
    refused.expect(4, &["is a standby"]).await?;
    let plain =
        format!("tenant import acme --region vn --channel app --schema-version 1 --from {}", standby.url());
    app.expect(&plain, 4, &["no rows of the unlogged tables public.cache"])?;
    drop(standby);
    a_pooler_is_refused(&app, &old).await.context("PgBouncer")?;
    old.expect_untouched()?;

    // Import a database that was exported from a tenant. The database already has Reeve's table of applied
    // migrations, and the import must rewrite that table. This import connects as a superuser through the Unix
    // socket.
    app.onboard("vn", &["left"]).await?;
    let dump = old.folder().join("left.dump");
    app.expect(&format!("tenant export left {}", dump.display()), 0, &[])?;
    fs::set_permissions(&dump, fs::Permissions::from_mode(0o644))?;
    old.sql("postgres", "CREATE DATABASE returned")?;
    succeed(old.command("pg_restore").args(["--no-owner", "--dbname=returned"]).arg(dump))?;
    old.sql("returned", "INSERT INTO invoice (name) VALUES ('away')")?;
    let url =
        format!("postgresql:///returned?host={}&port={}&user=postgres", old.folder().display(), old.port);
    Running::start(&mut import(&app, "returned", &url, ""))?.expect(0, &[]).await?;
    app.expect_sql("returned", "SELECT name FROM invoice", "away").await?;
    app.expect_versions("left=1 returned=1")?;
    Box::pin(crate::online::import::writes::an_import_notices_writes_to_its_source(&app, &old))
        .await
        .context("writes")?;
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_over_verified_tls_survives_a_truncate_just_as_the_dump_begins() -> Result<()> {
    let fleet = small_fleet().regions(["vn"]).start().await?;
    let app = channel(&fleet).await?;
    let old = OldServer::start(LOGICAL)?;
    old.create_customer("")?;
    let root = require_tls(&old)?;
    let url = |root: &Path| format!("{}?sslmode=verify-full&sslrootcert={}", old.url(), root.display());
    let refused = Running::start(&mut import(&app, "acme", &url(&fleet.admin_files().ca), ""))?;
    refused.expect(1, &["certificate"]).await?;

    // This script wraps `pg_dump`. The first time it is called with `--snapshot`, it sends a TRUNCATE to the source.
    // It waits until the import's locks block the TRUNCATE, and then runs the real `pg_dump`.
    let script = r#"#!/bin/sh
PATH=${PATH#*:}
case "$*" in *--snapshot*) if mkdir "$0.once" 2>/dev/null; then
    PGAPPNAME=job psql -X "$OLD" -c 'TRUNCATE event' >/dev/null &
    until psql -XAt "$OLD" -c 'SELECT 1 FROM pg_locks WHERE NOT granted' | grep -q 1; do sleep 0.05; done
fi;; esac
exec pg_dump "$@"
"#;
    let folder = tempfile::tempdir()?;
    let wrapper = folder.path().join("pg_dump");
    fs::write(&wrapper, script)?;
    fs::set_permissions(wrapper, fs::Permissions::from_mode(0o755))?;
    let mut command = import(&app, "acme", &url(&root), "");
    let path = format!("{}:{}", folder.path().display(), std::env::var("PATH")?);
    Running::start(command.env("PATH", path).env("OLD", url(&root)))?.expect(0, &[]).await?;
    let rows = "SELECT (SELECT count(*) FROM invoice), (SELECT count(*) FROM event)";
    app.expect_sql("acme", rows, "100|0").await?;
    drop(app);
    fleet.shutdown().await
}

/// Makes the server require TLS. Returns the path of its root CA's certificate.
fn require_tls(old: &OldServer) -> Result<PathBuf> {
    let now = SystemTime::now();
    let root = ca::root("old", now)?;
    let issuing = ca::issuing(&root, "old", now)?;
    let issuer = Issuer::new(&issuing.cert_pem, &issuing.key_pem, &root.cert_pem)?;
    let (request, id) = (KeyRequest::generate()?, SpiffeId::new("old", Kind::Agent("a".into()))?);
    let usage = Usage::Postgres { hosts: vec!["127.0.0.1".into()] };
    let issued = issuer.issue(&request.csr_pem, &id, &usage, ca::AGENT_TTL, now)?;
    let (data, rules) =
        (old.folder().join("data"), "local all all trust\nhostssl all all 127.0.0.1/32 md5\n");
    let owner = data.metadata()?;
    for (name, text) in [
        ("root.crt", root.cert_pem.as_bytes()),
        ("server.crt", issued.chain_pem.as_bytes()),
        ("server.key", request.key_pem.as_bytes()),
        ("pg_hba.conf", rules.as_bytes()),
    ] {
        fs::write(data.join(name), text)?;
        fs::set_permissions(data.join(name), fs::Permissions::from_mode(0o600))?;
        chown(data.join(name), Some(owner.uid()), Some(owner.gid()))?;
    }
    old.run(&format!("{LOGICAL}\nssl = on"))?;
    Ok(data.join("root.crt"))
}

async fn a_pooler_is_refused(app: &Channel<'_>, old: &OldServer) -> Result<()> {
    if !Path::new(PGBOUNCER).exists() {
        return Ok(reeve_support::skip("install pgbouncer")?);
    }
    for ignored in ["extra_float_digits", "extra_float_digits, options"] {
        let (port, file) = (reeve_local::free_ports(1)?[0], old.folder().join("pgbouncer.ini"));
        let settings = format!(
            "[databases]\n* = host={} port={} user=app\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n\
             unix_socket_dir =\nauth_type = any\nignore_startup_parameters = {ignored}\n",
            old.folder().display(),
            old.port
        );
        fs::write(&file, settings)?;
        let _pooler = Running::start(old.command(PGBOUNCER).arg(file))?;
        until("PgBouncer", TIMEOUT, async || Ok(std::net::TcpStream::connect(("127.0.0.1", port)).ok()))
            .await?;
        let url = format!("postgresql://app:{ENCODED_PASSWORD}@127.0.0.1:{port}/{DATABASE}");
        let refused = Running::start(&mut import(app, "acme", &url, ""))?;
        refused.expect(4, &["connection pooler"]).await?;
    }
    Ok(())
}
