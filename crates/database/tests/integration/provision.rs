//! Creating and dropping tenants' roles and databases.

use reeve_database::isolation::{self, AllowedObjects, CheckTarget, shared_catalogs};
use reeve_database::provision::{self, database_settings, tenant_roles};
use reeve_database::{Capability, settings_change};
use reeve_domain::tenant::database_settings::DatabaseSettings;
use reeve_domain::tenant::isolation::Rule;

use crate::fixture::{Postgres, refusal, run};

as_both_accounts!(
    a_new_tenant_is_isolated_and_can_be_dropped_completely,
    a_change_of_settings_is_made_entirely_or_not_at_all
);

pub async fn a_new_tenant_is_isolated_and_can_be_dropped_completely(postgres: &Postgres) {
    let server = &postgres.server;
    provision::create_canary(server).await.unwrap();
    let (mut tenant, neighbour) = (postgres.tenant().await, postgres.tenant_with_patient().await);
    let id = tenant.spec.id.clone();
    assert!(tenant_roles::are_current(server, &tenant.spec).await.unwrap());
    assert_eq!(tenant.warnings.len(), if postgres.is_superuser { 0 } else { 2 });
    for (warning, what) in tenant.warnings.iter().zip(["plpgsql", "large objects"]) {
        assert!(warning.contains(what) && warning.contains("built_in_privileges"), "{warning}");
    }
    let repeated = provision::create_database(server, &tenant.spec, false).await;
    assert_eq!(repeated.unwrap(), tenant.warnings);

    let mut session = postgres.application(&tenant).await;
    assert_eq!(run(&mut session, "SHOW work_mem").await.unwrap(), ["8MB"]);
    assert_eq!(refusal(&mut session, "CREATE TABLE own ()").await, "42501");
    for database in [neighbour.database(), server.canary()] {
        let opened = postgres.log_in(&tenant.login(), &tenant.password, database).await;
        assert_eq!(opened.unwrap_err().code(), "42501", "{database}");
    }
    tenant.spec.large_objects = true;
    let allowed = database_settings::catch_up(server, &tenant.spec).await;
    if postgres.needs(Capability::BuiltInPrivileges, allowed).is_some() {
        run(&mut session, "SELECT lo_create(0)::text").await.unwrap();
    }

    // Neither an open session nor another tenant's grant may keep the tenant from being dropped.
    let other = neighbour.database();
    let grant = format!(
        "CREATE SCHEMA ward; CREATE TABLE ward.bed (); DO $$ BEGIN EXECUTE 'GRANT SELECT ON patient TO ' || '{id}'; END $$;"
    );
    postgres.migrate(&neighbour, "V002__grant", &grant).await.unwrap();
    // One of the neighbour's roles grants the tenant a privilege, and then loses its own access to the schema. That
    // privilege must not block the drop either.
    let passed_on = format!(
        "GRANT USAGE ON SCHEMA ward TO {other}_a; GRANT SELECT ON ward.bed TO {other}_a WITH GRANT OPTION; \
         SET ROLE {other}_a; GRANT SELECT ON ward.bed TO {id}_b; RESET ROLE; REVOKE USAGE ON SCHEMA ward FROM {other}_a, {other}"
    );
    run(&mut postgres.operator.control(other).await.unwrap(), &passed_on).await.unwrap();
    provision::drop_database(server, &id).await.unwrap();
    assert_eq!(tenant_roles::remove(server, &id).await.unwrap(), 5);
    assert!(tenant_roles::existing(server, &id).await.unwrap().is_empty());
    let mut session = postgres.application(&neighbour).await;
    assert_eq!(run(&mut session, "SELECT name FROM patient").await.unwrap(), ["Lan"]);
}

pub async fn a_change_of_settings_is_made_entirely_or_not_at_all(postgres: &Postgres) {
    let (server, tenant) = (&postgres.server, postgres.tenant().await);
    let id = &tenant.spec.id;
    let changes = |all: &[(&str, &str)]| -> DatabaseSettings {
        all.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    };
    let expect = async |expected: &str| {
        let query = "SELECT setconfig::text FROM pg_db_role_setting WHERE setrole = 0";
        let found = run(&mut postgres.operator.control("postgres").await.unwrap(), query).await.unwrap();
        assert_eq!(found, [expected]);
        let (mut session, allowed) = (isolation::begin(server).await.unwrap(), AllowedObjects::default());
        let found =
            shared_catalogs::check(server, &mut session, &allowed, CheckTarget::One(id)).await.unwrap();
        assert!(found.iter().all(|one| one.rule != Rule::RoleSetting), "{found:?}");
    };

    for (name, value) in [("timezone", "Mars"), ("default_text_search_config", "missing")] {
        let rejected = changes(&[("jit", "off"), (name, value)]);
        let error = settings_change::apply(server, id, &rejected).await.unwrap_err();
        assert!(error.code() == "DATABASE_SETTING" && error.to_string().contains(value), "{error}");
        assert!(!settings_change::undo(server, &tenant.spec, &rejected).await.unwrap());
        expect("{work_mem=8MB}").await;
    }

    let accepted = changes(&[("timezone", "Asia/Tokyo"), ("work_mem", "")]);
    for _ in 0..2 {
        settings_change::apply(server, id, &accepted).await.unwrap();
        expect("{TimeZone=Asia/Tokyo}").await;
    }
    assert!(settings_change::undo(server, &tenant.spec, &accepted).await.unwrap());
    expect("{work_mem=8MB}").await;
}
