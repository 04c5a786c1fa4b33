//! Applying files as the migration role.

use reeve_database::schema::objects::Objects;
use reeve_database::schema::privileges;
use reeve_database::{Capability, backup};
use reeve_schema::{Layout, Setup};

use crate::fixture::{Postgres, run};

as_both_accounts!(files_are_applied_or_refused_with_the_capability_that_they_need);

async fn files_are_applied_or_refused_with_the_capability_that_they_need(postgres: &Postgres) {
    let (server, setup) = (&postgres.server, Setup::from(Layout::Numbered));
    let tenant = postgres.tenant_with_patient().await;
    let id = &tenant.spec.id;
    let before = Objects::read(server, id, &setup).await.unwrap();
    let trusted = "CREATE EXTENSION citext; ALTER TABLE patient ADD email citext;";
    postgres.migrate(&tenant, "V002__email", trusted).await.unwrap();
    let changed = Objects::read(server, id, &setup).await.unwrap().unequal(&before);
    assert!(changed.contains("column public.patient.email"), "{changed:?}");
    assert_eq!(backup::schema_of(server, id.as_str()).await.unwrap().0, 2);
    privileges::verify(server, id, &tenant.login(), &setup)
        .await
        .unwrap();

    let untrusted = postgres
        .migrate(&tenant, "V003__pages", "CREATE EXTENSION pageinspect;")
        .await;
    postgres.needs(Capability::UntrustedExtensions, untrusted);

    // The block would swallow PostgreSQL's own error, and change no row.
    let hidden = "ALTER TABLE patient ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        DO $$ BEGIN UPDATE patient SET name = 'Mai'; EXCEPTION WHEN others THEN NULL; END $$;";
    let updated = postgres.migrate(&tenant, "V004__rename", hidden).await;
    let name = postgres
        .needs(Capability::BypassRls, updated)
        .map_or("Lan", |()| "Mai");
    let mut session = postgres.operator.control(id.as_str()).await.unwrap();
    assert_eq!(
        run(&mut session, "SELECT name FROM public.patient")
            .await
            .unwrap(),
        [name]
    );
    let enabled =
        format!("SELECT (rolcanlogin OR rolbypassrls)::text FROM pg_roles WHERE rolname = '{id}_mig'");
    assert_eq!(run(&mut session, &enabled).await.unwrap(), ["false"]);
}
