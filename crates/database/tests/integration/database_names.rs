//! Tests for a tenant whose database is not named after it, as after an adoption.

use reeve_database::backup::dump;
use reeve_database::identifiers::{literal, quoted};
use reeve_database::usage::limits::{self, Change};
use reeve_database::usage::{activity, load::Sampler};
use reeve_database::{roles, statistics};
use tokio::io::AsyncReadExt;

use crate::fixture::{Account, Postgres, Tenant, run};

const NAME: &str = "host=Clínic \"A\" 100%/it's";

/// Writes the part of an adoption's record that holds the name. `state` is `open` or `sealed`.
async fn record(postgres: &Postgres, tenant: &Tenant, state: &str) {
    let comment = literal(&format!("reeve adoption 1 {state}\n{NAME}\n"));
    postgres.as_operator(&format!("COMMENT ON ROLE {}_former IS {comment}", tenant.spec.id)).await;
    postgres.server.load_adopted().await.unwrap();
}

async fn renamed_tenant(postgres: &Postgres) -> Tenant {
    let tenant = postgres.tenant().await;
    let (id, mark) = (&tenant.spec.id, postgres.server.mark_role().unwrap());
    postgres.as_operator(&format!("ALTER DATABASE {id} RENAME TO {}", quoted(NAME))).await;
    postgres.as_operator(&format!("CREATE ROLE {id}_former ROLE {mark}")).await;
    record(postgres, &tenant, "open").await;
    tenant
}

#[tokio::test]
async fn a_database_with_any_name_is_migrated_dumped_and_limited() {
    let postgres = Postgres::start(Account::Ordinary).await;
    let (server, tenant) = (&postgres.server, renamed_tenant(&postgres).await);
    let id = &tenant.spec.id;
    postgres.migrate(&tenant, "V001__patient", "CREATE TABLE patient (name text);").await.unwrap();
    let mut application = postgres.log_in(&tenant.login(), &tenant.password, NAME).await.unwrap();
    run(&mut application, "INSERT INTO patient VALUES ('Lan')").await.unwrap();

    roles::admit_dump(server, NAME).await.unwrap();
    let (pg_dump, mut output) = dump::start(server, NAME, &["--format=plain"]).unwrap();
    let mut sql = String::new();
    output.read_to_string(&mut sql).await.unwrap();
    pg_dump.wait().await.unwrap();
    assert!(sql.contains("\nLan\n"));

    let limit = "SELECT datconnlimit::text FROM pg_database WHERE datname = current_database()";
    let before = run(&mut application, limit).await.unwrap();
    limits::apply(server, id, Change::Connections(7)).await.unwrap();
    assert_eq!(run(&mut application, limit).await.unwrap(), before);
    assert_eq!(Sampler::default().sample(server).await.unwrap().databases[id].connection_limit, 7);
    let loads = statistics::load_of_all(server).await.unwrap();
    assert!(loads.iter().any(|(tenant, _)| tenant == id));
}

#[tokio::test]
async fn an_old_login_is_the_tenants_only_in_its_database_and_until_it_is_sealed() {
    let postgres = Postgres::start(Account::Ordinary).await;
    let (server, tenant) = (&postgres.server, renamed_tenant(&postgres).await);
    let (id, old_login) = (&tenant.spec.id, postgres.account("app", "").await);
    postgres.as_operator(&format!("GRANT {id} TO app")).await;
    let mut inside = old_login.control(NAME).await.unwrap();
    let mut elsewhere = old_login.control("postgres").await.unwrap();
    for session in [&mut inside, &mut elsewhere] {
        run(session, "SET application_name = shop").await.unwrap();
    }

    for (state, count) in [("sealed", 0), ("open", 1)] {
        record(&postgres, &tenant, state).await;
        let sample = Sampler::default().sample(server).await.unwrap();
        assert_eq!(sample.report.databases[id].connections, count, "{state}");
        let sessions = activity::activity(server, id, false).await.unwrap().sessions;
        let session = sessions.iter().find(|session| session.role == "app").unwrap();
        assert_eq!((session.cancellable, session.statement.is_empty()), (count == 1, count == 0), "{state}");
        assert_eq!(activity::end_application(server, id, "shop").await.unwrap(), count, "{state}");
    }
    assert_eq!(run(&mut elsewhere, "SELECT 'open'::text").await.unwrap(), ["open"]);
}
