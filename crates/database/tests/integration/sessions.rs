//! Tests the settings that sessions start with.

use std::time::Duration;

use reeve_database::backup::side::SideDatabase;
use reeve_database::roles::migrator;
use reeve_database::server::connect;
use reeve_database::server::connector::{Connector, Transport};
use reeve_database::server::time_settings::connect_as_psql;
use reeve_database::{Error, Server};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{UnixListener, UnixStream};

use crate::fixture::{ADMIN, Account, PROVIDER, Postgres, run};

/// Passes sessions on to `server`, but makes it refuse `client_connection_check_interval`, as it does on Windows.
async fn refuse_optional_setting(listener: UnixListener, server: std::path::PathBuf) {
    let mut sessions = tokio::task::JoinSet::new();
    while let Ok((mut client, _)) = listener.accept().await {
        let mut startup = vec![0; client.read_u32().await.unwrap() as usize - 4];
        client.read_exact(&mut startup).await.unwrap();
        let startup = String::from_utf8(startup).unwrap().replace("check_interval=1", "check_interval=x");
        let mut server = UnixStream::connect(&server).await.unwrap();
        server.write_u32(startup.len() as u32 + 4).await.unwrap();
        server.write_all(startup.as_bytes()).await.unwrap();
        sessions.spawn(async move { copy_bidirectional(&mut client, &mut server).await });
    }
}

#[tokio::test]
async fn an_optional_setting_is_sent_only_to_a_server_that_accepts_it() {
    let postgres = Postgres::start(Account::Ordinary).await;
    let (direct, front) = (postgres.operator.connector(), tempfile::tempdir().unwrap());
    let Transport::Socket(folder) = &direct.transport else {
        panic!("the operator uses the socket");
    };
    let name = format!(".s.PGSQL.{}", direct.port);
    let listener = UnixListener::bind(front.path().join(&name)).unwrap();
    let proxy = tokio::spawn(refuse_optional_setting(listener, folder.join(&name)));
    let connector = Connector { transport: Transport::Socket(front.path().to_owned()), ..direct.clone() };
    let refusing = Server::measure(connector).await.unwrap();
    refusing.remeasure().await.unwrap();

    for (server, expected) in [(&postgres.operator, "1s"), (&refusing, "0")] {
        let bulk = connect(&server.bulk_options(PROVIDER, "postgres")).await.unwrap();
        for mut session in [server.control("postgres").await.unwrap(), bulk] {
            assert_eq!(run(&mut session, "SHOW client_connection_check_interval").await.unwrap(), [expected]);
        }
    }
    proxy.abort();
}

as_both_accounts!(migrations_and_loads_run_in_the_tenants_time_zone, a_file_stores_what_it_would_under_psql);

async fn a_file_stores_what_it_would_under_psql(postgres: &Postgres) {
    let (plain, legacy) = (postgres.tenant().await, postgres.tenant().await);
    for setting in ["standard_conforming_strings = off", "array_nulls = off", "transform_null_equals = on"] {
        postgres.as_operator(&format!("ALTER DATABASE {} SET {setting}", legacy.database())).await;
    }
    let sql = r"CREATE TABLE t AS
        SELECT length('a\tb') AS n, ('{NULL}'::text[])[1] IS NULL AS a, (1 = NULL) IS NULL AS b";
    for (tenant, expected) in [(&plain, "4 t t"), (&legacy, "3 f f")] {
        postgres.migrate(tenant, "V001__values", sql).await.unwrap();
        let mut session = postgres.application(tenant).await;
        assert_eq!(run(&mut session, "SELECT concat_ws(' ', n, a, b) FROM t").await.unwrap(), [expected]);
    }
    for ambiguous in [r"SELECT 'a\'; SELECT 'b'", r"RESET ALL; SELECT 'a\tb'"] {
        let error = postgres.migrate(&legacy, "V002__ambiguous", ambiguous).await.unwrap_err();
        assert_eq!(error.code(), "22P06", "{error}");
    }
    let explicit = r"SELECT E'a\''; SET standard_conforming_strings = on; SELECT 'a\'";
    postgres.migrate(&legacy, "V002__explicit", explicit).await.unwrap();
}

async fn migrations_and_loads_run_in_the_tenants_time_zone(postgres: &Postgres) {
    let mut tenant = postgres.tenant().await;
    // Values that were read before a reload, or for another database, must not be used again.
    let other = postgres.tenant().await;
    let zone_of_other = async || {
        let mut session = migrator::open(&postgres.server, &other.spec.id).await.unwrap();
        run(&mut session, "SHOW TimeZone").await.unwrap()
    };
    assert_ne!(zone_of_other().await, ["Asia/Tokyo"]);
    postgres.as_operator("ALTER SYSTEM SET timezone = 'Asia/Tokyo'").await;
    postgres.as_operator("ALTER SYSTEM SET log_timezone = 'Pacific/Chatham'").await;
    postgres.as_operator("SELECT pg_reload_conf()::text").await;
    postgres.as_operator(&format!("ALTER DATABASE {} SET datestyle = 'SQL, DMY'", tenant.database())).await;
    // The server reloads both settings at once, but a session of sqlx shows only the second.
    let reloaded = reeve_local::until("the reload", Duration::from_secs(60), async || {
        let shown = run(&mut postgres.operator.control("postgres").await?, "SHOW log_timezone").await?;
        Ok((shown == ["Pacific/Chatham"]).then_some(()))
    });
    reloaded.await.unwrap();
    assert_eq!(zone_of_other().await, ["Asia/Tokyo"]);

    // The values must also hold after a file has reset its session.
    let sql = "CREATE TABLE visit (at timestamp); INSERT INTO visit VALUES ('01/02/2020 09:00'); RESET ALL;
        ALTER TABLE public.visit ALTER at TYPE timestamptz; INSERT INTO public.visit VALUES ('01/02/2020 09:00');";
    postgres.migrate(&tenant, "V001__visit", sql).await.unwrap();
    let found = run(&mut postgres.application(&tenant).await, "SELECT at::text FROM visit").await.unwrap();
    assert_eq!(found, ["2020-02-01 00:00:00+00"; 2]);

    tenant.spec.database_settings.insert("timezone".to_owned(), "America/Lima".to_owned());
    let name = format!("{}_new_{:016}", tenant.spec.id, 1);
    let side = SideDatabase::new(&postgres.server, &tenant.spec.id, &name).unwrap();
    let mut loader = side.create(&tenant.spec).await.unwrap().session().await.unwrap();
    assert_eq!(run(&mut loader, "SHOW TimeZone").await.unwrap(), ["America/Lima"]);
}

#[tokio::test]
async fn a_refused_login_keeps_its_sqlstate_and_message() {
    let postgres = Postgres::start(Account::Ordinary).await;
    let options = postgres.server.bulk_options(ADMIN, "postgres").password("wrong");
    let error = Error::of_login(connect_as_psql(options).await.unwrap_err());
    assert!(error.code() == "28P01" && error.to_string().contains("password authentication"), "{error}");
}
