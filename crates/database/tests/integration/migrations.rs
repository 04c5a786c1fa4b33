//! Tests that apply migration files as the tenant's migration role.

use std::collections::BTreeSet;

use reeve_database::schema::objects::Objects;
use reeve_database::schema::privileges;
use reeve_database::{Capability, backup};
use reeve_schema::{Layout, Setup};

use crate::fixture::{Postgres, run};

as_both_accounts!(files_are_applied_or_refused_with_the_reason);

pub async fn files_are_applied_or_refused_with_the_reason(postgres: &Postgres) {
    let (server, setup) = (&postgres.server, Setup::from(Layout::Numbered));
    let tenant = postgres.tenant_with_patient().await;
    let id = &tenant.spec.id;
    let before = Objects::read(server, id, &setup).await.unwrap();
    let trusted = "CREATE EXTENSION citext; ALTER TABLE patient ADD email citext;";
    postgres.migrate(&tenant, "V002__email", trusted).await.unwrap();
    let changed = Objects::read(server, id, &setup).await.unwrap().unequal(&before);
    assert!(changed.contains("column public.patient.email"), "{changed:?}");
    assert_eq!(backup::schema_of(server, id.as_str()).await.unwrap().0, 2);
    privileges::verify(server, id, &tenant.login(), &setup).await.unwrap();

    let untrusted = postgres.migrate(&tenant, "V003__pages", "CREATE EXTENSION pageinspect;").await;
    assert_eq!(untrusted.is_ok(), postgres.is_superuser);
    if let Err(error) = untrusted {
        let refusal = "permission denied to create extension";
        assert!(error.is_permanent() && error.to_string().contains(refusal), "{error}");
    }

    let listed = postgres.migrate(&tenant, "V004__link", "CREATE EXTENSION dblink;").await.unwrap_err();
    assert!(listed.to_string().contains("dblink cannot be allowed"), "{listed}");

    let forced = "CREATE TABLE note (body text); INSERT INTO note VALUES ('old');
        ALTER TABLE note ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        CREATE POLICY none ON note USING (false); UPDATE note SET body = body || ', plain';
        DO $$ BEGIN UPDATE note SET body = body || ', block'; EXCEPTION WHEN others THEN NULL; END $$;";
    postgres.migrate(&tenant, "V004__note", forced).await.unwrap();
    let mut session = postgres.operator.control(id.as_str()).await.unwrap();
    let note = "SELECT body FROM public.note, pg_class WHERE relname = 'note' AND relforcerowsecurity";
    assert_eq!(run(&mut session, note).await.unwrap(), ["old, plain, block"]);

    // This block forces row security on a table and then updates the table. Without `BYPASSRLS`, the UPDATE would
    // fail and the block would swallow the error. So Reeve must either run the block with `BYPASSRLS` or refuse it.
    let hidden = "DO $$ BEGIN ALTER TABLE patient ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        UPDATE patient SET name = 'Mai'; EXCEPTION WHEN others THEN NULL; END $$;";
    let updated = postgres.migrate(&tenant, "V005__rename", hidden).await;
    let name = postgres.needs(Capability::BypassRls, updated).map_or("Lan", |()| "Mai");
    assert_eq!(run(&mut session, "SELECT name FROM public.patient").await.unwrap(), [name]);
    let enabled =
        format!("SELECT (rolcanlogin OR rolbypassrls)::text FROM pg_roles WHERE rolname = '{id}_mig'");
    assert_eq!(run(&mut session, &enabled).await.unwrap(), ["false"]);

    let without = Objects::read(server, id, &setup).await.unwrap();
    postgres.migrate(&tenant, "V006__feed", "CREATE PUBLICATION feed FOR TABLE patient;").await.unwrap();
    let with = Objects::read(server, id, &setup).await.unwrap();
    run(&mut session, "ALTER PUBLICATION feed ADD TABLE public.note").await.unwrap();
    let (wider, none) = (Objects::read(server, id, &setup).await.unwrap(), BTreeSet::new());
    assert_eq!(without.differences(&with, &none), ["missing publication feed"]);
    assert_eq!(wider.differences(&with, &none), ["changed publication feed"]);
    assert!(with.differences(&without, &none).is_empty(), "it may have come with the tenant");
}
