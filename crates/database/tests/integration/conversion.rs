//! An external server is taken over. The operator's superuser stands in for the agent that runs it from then on.

use reeve_database::identifiers::literal;
use reeve_database::isolation::streams::Registered;
use reeve_database::isolation::{self, AllowedObjects, CheckTarget, shared_catalogs};
use reeve_database::progress::Progress;
use reeve_database::usage::limits::{self, Change};
use reeve_database::{admission, adoption, roles, shared};

use crate::adoption::{Case, adopt, as_role, can_connect, channel};
use crate::fixture::{ADMIN, Account, CLUSTER, GROUP, PROVIDER, Postgres};

const CLINIC: &str = "clinic";
const HAS_PLPGSQL: &str = "SELECT has_language_privilege('public', 'plpgsql', 'USAGE')::text";

#[tokio::test]
async fn a_converted_server_keeps_its_tenants_and_loses_the_former_account() {
    for account in [Account::Ordinary, Account::SharedSuperuser] {
        let postgres = &Postgres::start(account).await;
        let (external, suspended) = (&postgres.server, postgres.tenant().await);
        let id = &suspended.spec.id;
        roles::admit_dump(external, suspended.database()).await.unwrap();
        admission::set(external, id, false).await.unwrap();
        if postgres.is_superuser {
            limits::apply(external, id, Change::Block).await.unwrap();
        }
        // The team's application uses the same login as the agent.
        postgres.as_operator(&format!("CREATE DATABASE {CLINIC} OWNER {ADMIN}")).await;
        as_role(postgres, ADMIN, CLINIC, "CREATE TABLE public.note AS SELECT 'x' AS line").await.unwrap();
        let adopted = adopt(postgres, CLINIC, &channel(&Case::default())).await.unwrap().id;
        for tenant in [id, &adopted] {
            postgres
                .as_operator(&format!("COMMENT ON ROLE {tenant}_mig IS {}", literal(admission::IN_SERVICE)))
                .await;
        }

        let server = &postgres.operator.shared_locally(CLUSTER, GROUP);
        for _ in 0..2 {
            shared::take_from_external(server).await.unwrap();
        }
        assert!(can_connect(postgres, suspended.login().as_str(), suspended.database()).await);
        assert_eq!(can_connect(postgres, ADMIN, suspended.database()).await, postgres.is_superuser);
        assert_eq!(as_role(postgres, ADMIN, CLINIC, "SELECT line FROM public.note").await.unwrap(), ["x"]);
        let old_logins = adoption::old_logins(server).await.unwrap();
        assert_eq!(Vec::from_iter(old_logins.iter().map(|login| login.role.as_str())), [ADMIN]);
        let left = format!(
            "SELECT rolname::text FROM pg_roles WHERE rolname ~ '_dump$' OR shobj_description(oid, 'pg_authid') = {}",
            literal(admission::IN_SERVICE)
        );
        assert_eq!(as_role(postgres, PROVIDER, "postgres", &left).await.unwrap(), [""; 0]);
        limits::apply(server, id, Change::Block).await.unwrap();

        let allowed = AllowedObjects { extensions: vec!["plpgsql".to_owned()], ..AllowedObjects::default() };
        roles::admit_dump(server, suspended.database()).await.unwrap();
        let mut session = isolation::begin(server).await.unwrap();
        let mut found =
            shared_catalogs::check(server, &mut session, &allowed, CheckTarget::One(id)).await.unwrap();
        drop(session);
        found.extend(
            isolation::database::check(server, &allowed, id, suspended.database(), || Registered(None))
                .await
                .unwrap(),
        );
        found.retain(|one| one.bars(id));
        assert!(found.is_empty(), "{found:#?}");

        let copy = postgres.operator.as_found().await.unwrap();
        assert!(copy.is_taken_over() && copy.database(&adopted) == CLINIC);

        assert_eq!(as_role(postgres, ADMIN, CLINIC, HAS_PLPGSQL).await.unwrap(), ["false"]);
        adoption::release(server, &adopted, &Progress::default()).await.unwrap();
        assert_eq!(as_role(postgres, ADMIN, CLINIC, HAS_PLPGSQL).await.unwrap(), ["true"]);
        assert_eq!(as_role(postgres, ADMIN, CLINIC, "SELECT line FROM public.note").await.unwrap(), ["x"]);
    }
}
