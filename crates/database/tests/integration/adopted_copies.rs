//! An administrator's copies of an adopted database.

use reeve_database::adoption;
use reeve_database::isolation::{self, AllowedObjects, CheckTarget, shared_catalogs};
use reeve_database::progress::Progress;
use reeve_database::provision::{self, tenant_roles};

use crate::adoption::{Case, ROLES, adopt, as_role, can_connect, cases, channel, create, dump, release};
use crate::fixture::{Account, Postgres};

/// Both names must need no quotes.
async fn copy(postgres: &Postgres, from: &str, to: &str, owner: &str) {
    let end =
        format!("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE datname = '{from}'");
    postgres.as_operator(&end).await;
    postgres.as_operator(&format!("CREATE DATABASE {to} TEMPLATE {from} OWNER {owner}")).await;
}

#[tokio::test]
async fn a_copy_that_is_handed_back_equals_one_from_before_the_adoption() {
    for account in [Account::Ordinary, Account::SharedSuperuser] {
        let postgres = &Postgres::start(account).await;
        let (server, progress) = (&postgres.server, &Progress::default());
        postgres.as_operator(ROLES).await;
        for (case, leaving) in cases().iter().zip(["release", "seal", "delete"]) {
            let [name, earlier, later] = ["shop", "earlier", "later"].map(|one| format!("{one}_{leaving}"));
            create(postgres, &name, &format!("{}; {}", case.by_hand, case.before)).await;
            copy(postgres, &name, &earlier, "owner").await;
            let tenant = &adopt(postgres, &name, &channel(case)).await.unwrap().id;
            copy(postgres, &name, &later, "owner").await;
            if leaving == "delete" {
                provision::drop_even_if_adopted(server, tenant).await.unwrap();
            }
            if leaving == "release" {
                release(postgres, tenant).await;
            } else {
                assert_eq!(adoption::hand_back_copies(server, tenant, progress).await.unwrap().len(), 1);
                assert_eq!(adoption::hand_back_copies(server, tenant, progress).await.unwrap(), [""; 0]);
            }
            if leaving == "seal" {
                adoption::seal(server, tenant).await.unwrap();
                assert!(can_connect(postgres, &format!("{tenant}_a"), &name).await);
            } else {
                tenant_roles::remove(server, tenant).await.unwrap();
            }
            let (login, query, value) = case.query;
            assert_eq!(as_role(postgres, login, &later, query).await.unwrap(), [value], "{leaving}");
            as_role(postgres, "owner", &later, "DO $$ BEGIN PERFORM lo_unlink(lo_create(0)); END $$")
                .await
                .unwrap();
            assert_eq!(dump(postgres, &later).await, dump(postgres, &earlier).await, "{leaving}");
        }
    }
}

#[tokio::test]
async fn a_copy_that_the_agent_cannot_change_stops_a_release_with_advice_that_works() {
    let postgres = &Postgres::start(Account::Ordinary).await;
    let (server, channel) = (&postgres.server, &channel(&Case::default()));
    postgres.as_operator(ROLES).await;
    create(postgres, "shop", "CREATE TABLE sale AS SELECT 7 AS total").await;
    let tenant = &adopt(postgres, "shop", channel).await.unwrap().id;
    copy(postgres, "shop", "spare", "provider").await;
    as_role(postgres, "provider", "spare", "CREATE VIEW public.seen AS TABLE _reeve.schema_migrations")
        .await
        .unwrap();

    let (allowed, mut session) = (AllowedObjects::default(), isolation::begin(server).await.unwrap());
    let found =
        shared_catalogs::check(server, &mut session, &allowed, CheckTarget::One(tenant)).await.unwrap();
    assert!(found.iter().all(|one| one.rule.code() != "F4"), "{found:?}");
    drop(session);
    let refusal = adopt(postgres, "spare", channel).await.map(drop).unwrap_err().to_string();
    assert!(refusal.contains("a copy of the adopted database shop"), "{refusal}");

    postgres.as_operator("ALTER DATABASE spare ALLOW_CONNECTIONS false").await;
    let adopted = dump(postgres, "shop").await;
    for expected in ["ALLOW_CONNECTIONS true", "OWNER TO \"owner\""] {
        let refusal = adoption::release(server, tenant, &Progress::default()).await.unwrap_err().to_string();
        assert!(refusal.ends_with(expected), "{refusal}");
        assert_eq!(adoption::sealing_obstacles(server, tenant).await.unwrap(), [refusal.as_str()]);
        assert_eq!(dump(postgres, "shop").await, adopted);
        postgres.as_operator(refusal.split_once(", or run ").unwrap().1).await;
    }
    release(postgres, tenant).await;
    assert_eq!(
        as_role(postgres, "owner", "spare", "SELECT total::text FROM public.sale").await.unwrap(),
        ["7"]
    );
    assert_eq!(
        as_role(postgres, "provider", "spare", "SELECT count(*)::text FROM public.seen").await.unwrap(),
        ["1"]
    );
}
