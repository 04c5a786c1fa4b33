//! Tests admission, settings, the isolation check and the guards against dropping, for a database that has an adopted
//! name and an old login.

use reeve_database::backup::side::SideDatabase;
use reeve_database::identifiers::{literal, quoted};
use reeve_database::isolation::streams::Registered;
use reeve_database::isolation::{self, AllowedObjects, CheckTarget, database, privileges, shared_catalogs};
use reeve_database::provision::{self, database_settings, tenant_roles};
use reeve_database::shared::FOREIGN;
use reeve_database::{admission, roles};
use reeve_domain::TenantId;

use crate::fixture::{ADMIN, Account, Postgres, Tenant, run};

/// A name that breaks any statement that does not quote it, fills placeholders in it, or puts it into a `DO` block.
const NAME: &str = "Lan's \"clinic\" $reeve$ {owner}";

/// A tenant whose database is called [`NAME`], and whose former owner `app` can still connect.
async fn adopted(postgres: &Postgres) -> Tenant {
    let tenant = postgres.tenant_with_patient().await;
    let (id, name, mark) = (&tenant.spec.id, quoted(NAME), postgres.server.mark_role().unwrap());
    postgres.server.close_idle_sessions();
    postgres
        .as_operator(&format!(
            "SELECT pg_terminate_backend(pid, 5000)::text FROM pg_stat_activity WHERE datname = '{id}'; \
             ALTER DATABASE {id} RENAME TO {name}; CREATE ROLE app LOGIN IN ROLE {id}_ddl ROLE {ADMIN}; \
             CREATE ROLE {id}_former ROLE app; GRANT {id}_former TO {mark} WITH ADMIN OPTION; \
             GRANT CONNECT, TEMPORARY ON DATABASE {name} TO {id}_former"
        ))
        .await;
    record(postgres, id, "open").await;
    tenant
}

async fn record(postgres: &Postgres, id: &TenantId, state: &str) {
    let comment = literal(&format!("reeve adoption 1 {state} -\n{NAME}\n"));
    postgres.as_operator(&format!("COMMENT ON ROLE {id}_former IS {comment}")).await;
    postgres.server.load_adopted().await.unwrap();
}

async fn query(postgres: &Postgres, database: &str, sql: &str) -> Vec<String> {
    run(&mut postgres.operator.control(database).await.unwrap(), sql).await.unwrap()
}

async fn findings(postgres: &Postgres, id: &TenantId) -> Vec<&'static str> {
    let server = &postgres.server;
    let allowed = AllowedObjects { extensions: vec!["plpgsql".to_owned()], ..AllowedObjects::default() };
    let mut session = isolation::begin(server).await.unwrap();
    let mut found =
        shared_catalogs::check(server, &mut session, &allowed, CheckTarget::One(id)).await.unwrap();
    found.extend(database::check(server, &allowed, id, NAME, || Registered(None)).await.unwrap());
    found.iter().map(|one| one.rule.code()).collect()
}

#[tokio::test]
async fn old_logins_are_admitted_with_the_tenant_and_are_findings_only_after_sealing() {
    let postgres = &Postgres::start(Account::Ordinary).await;
    let (server, tenant) = (&postgres.server, adopted(postgres).await);
    let id = &tenant.spec.id;
    let can_connect = "SELECT has_database_privilege('app', current_database(), 'CONNECT')::text";
    for is_open in [false, true] {
        assert!(admission::set(server, id, is_open).await.unwrap());
        assert_eq!(admission::all(server).await.unwrap(), [(id.clone(), is_open)].into());
        assert_eq!(query(postgres, NAME, can_connect).await, [is_open.to_string()]);
    }

    let leftovers = "SET ROLE app; CREATE TABLE public.later (); ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC";
    query(postgres, NAME, leftovers).await;
    postgres.as_operator(&format!("GRANT CONNECT ON DATABASE {} TO app", quoted(NAME))).await;
    assert_eq!(findings(postgres, id).await, [""; 0]);
    privileges::check(server, id).await.unwrap();
    record(postgres, id, "sealed").await;
    assert_eq!(findings(postgres, id).await, ["F1", "F2", "F2", "F13"]);

    let error = admission::set(server, id, false).await.unwrap_err();
    assert!(error.to_string().contains("the old login app can still connect"), "{error}");
}

#[tokio::test]
async fn an_adopted_database_keeps_its_settings_and_only_a_deletion_drops_it() {
    let postgres = &Postgres::start(Account::Ordinary).await;
    let (server, mut tenant) = (&postgres.server, adopted(postgres).await);
    let (id, name) = (&tenant.spec.id.clone(), quoted(NAME));
    for (setting, value) in [("work_mem", "64MB"), ("jit", "off")] {
        tenant.spec.database_settings.insert(setting.to_owned(), value.to_owned());
    }
    database_settings::catch_up(server, &tenant.spec).await.unwrap();
    let settings = "SELECT unnest(setconfig) FROM pg_db_role_setting WHERE setrole = 0";
    assert_eq!(query(postgres, "postgres", settings).await, ["work_mem=8MB", "jit=off"]);
    postgres.as_operator(&format!("ALTER DATABASE {name} RESET jit")).await;
    database_settings::catch_up(server, &tenant.spec).await.unwrap();
    assert_eq!(query(postgres, "postgres", settings).await, ["work_mem=8MB"]);
    assert_eq!(findings(postgres, id).await, [""; 0]);
    assert_eq!(provision::drop_database(server, id).await.unwrap_err().code(), provision::ADOPTED);

    // A restore has replaced the original, which has no comment. Undoing the restore must accept it.
    let old = format!("{id}_old_0123456789abcdef");
    let kept = SideDatabase::new(server, id, &old).unwrap();
    assert!(!kept.is_ready().await.unwrap());
    postgres.as_operator(&format!("CREATE DATABASE {old} OWNER {}", server.owner_role())).await;
    assert!(kept.is_ready().await.unwrap());
    kept.remove().await.unwrap();

    // The account is a member of `app`, so only Reeve's own check protects the database.
    postgres.as_operator(&format!("ALTER DATABASE {name} OWNER TO app")).await;
    for attempt in [
        provision::drop_even_if_adopted(server, id).await,
        database_settings::apply(server, &tenant.spec, NAME).await,
        roles::admit_dump(server, NAME).await,
    ] {
        assert_eq!(attempt.unwrap_err().code(), FOREIGN);
    }
    assert_eq!(tenant_roles::remove(server, id).await.unwrap_err().code(), "OWNS");

    postgres.as_operator(&format!("ALTER DATABASE {name} OWNER TO {}", server.owner_role())).await;
    provision::drop_even_if_adopted(server, id).await.unwrap();
    tenant_roles::remove(server, id).await.unwrap();
    assert!(tenant_roles::existing(server, id).await.unwrap().is_empty() && !server.is_adopted(id));
}
