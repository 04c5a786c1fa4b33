//! Logical decoding through the replication connection.

use std::time::Duration;

use reeve_database::Capability;
use reeve_database::cdc::connection::{Connection, Received};
use reeve_database::cdc::selection::Selection;
use reeve_database::cdc::{objects, slots};

use crate::fixture::{ADMIN, Postgres, assert_missing, run};

const SLOT: &str = "reeve_cdc_000000000001_1";

as_both_accounts!(an_account_with_replication_receives_changes);

async fn an_account_with_replication_receives_changes(postgres: &Postgres) {
    let (server, tenant) = (postgres.server.clone(), postgres.tenant_with_patient().await);
    let (database, all) = (tenant.database(), Selection::default());
    if !postgres.is_superuser {
        assert_missing(Capability::Replication, Connection::open(&server, database).await);
        postgres.as_operator(&format!("ALTER ROLE {ADMIN} REPLICATION")).await;
        server.remeasure().await.unwrap();
    }
    let mut admin = server.control(database).await.unwrap();
    assert!(objects::install(&server, &mut admin, &all).await.unwrap());

    let mut connection = Connection::open(&server, database).await.unwrap();
    let (lsn, _) = connection.create_slot(SLOT, false).await.unwrap();
    connection.start(SLOT, lsn).await.unwrap();
    // Insert a row that does not fit into one TLS record.
    let insert = "INSERT INTO patient (name) VALUES (repeat('x', 100000) || 'Mai')";
    run(&mut postgres.application(&tenant).await, insert).await.unwrap();
    let streaming = async {
        loop {
            match connection.buffered().unwrap() {
                Some(Received::Data(row)) if row.starts_with(b"I") => {
                    assert!(row.len() > 100_000 && row.ends_with(b"Mai"));
                    break;
                }
                Some(_) => {}
                None => connection.read().await.unwrap(),
            }
        }
        let flushed = slots::flushed_lsn(&server).await.unwrap();
        connection.confirm(flushed).await.unwrap();
        while slots::list(&server).await.unwrap()[0].confirmed < flushed {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), streaming).await.unwrap();
    assert!(slots::remove(&server, SLOT).await.unwrap());
}
