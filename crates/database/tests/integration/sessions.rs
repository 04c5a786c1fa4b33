//! Tests the settings that sessions start with.

use reeve_database::Server;
use reeve_database::server::connect;
use reeve_database::server::connector::{Connector, Transport};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{UnixListener, UnixStream};

use crate::fixture::{Account, PROVIDER, Postgres, run};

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
