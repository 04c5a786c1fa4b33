//! Tests for connection limits, for quotas, and for the freeze that blocks a tenant's writes during a move.

use reeve_database::usage::limits::{self, Change};
use reeve_database::usage::load::Sampler;
use reeve_database::{Capability, freeze};

use crate::fixture::{Postgres, refusal, run};

const INSERT: &str = "INSERT INTO patient (name) VALUES ('Mai')";

as_both_accounts!(limits_and_quotas_are_applied, a_freeze_refuses_writes_and_detects_other_changes);

async fn limits_and_quotas_are_applied(postgres: &Postgres) {
    let (server, tenant) = (&postgres.server, postgres.tenant_with_patient().await);
    let id = &tenant.spec.id;
    let mut session = postgres.application(&tenant).await;
    limits::apply(server, id, Change::Connections(1)).await.unwrap();
    let second = postgres.log_in(&tenant.login(), &tenant.password, id.as_str()).await;
    assert!(second.unwrap_err().is_full());

    let blocked = limits::apply(server, id, Change::Block).await;
    let sample = Sampler::default().sample(server).await.unwrap();
    assert_eq!(sample.report.databases[id].growth_blocked, postgres.is_superuser);
    if postgres.needs(Capability::EventTriggers, blocked).is_some() {
        assert_eq!(refusal(&mut session, INSERT).await, "53400");
        limits::apply(server, id, Change::Allow).await.unwrap();
    }
    run(&mut session, INSERT).await.unwrap();
}

async fn a_freeze_refuses_writes_and_detects_other_changes(postgres: &Postgres) {
    let (server, tenant) = (&postgres.server, postgres.tenant_with_patient().await);
    let Some(refuse_ddl) = postgres.needs(Capability::EventTriggers, freeze::refuse_ddl(server)) else {
        return;
    };
    for statement in [refuse_ddl, freeze::refuse_writes()] {
        server.execute_ending_blockers(tenant.database(), &[statement]).await.unwrap();
    }
    let mut session = postgres.application(&tenant).await;
    assert_eq!(refusal(&mut session, INSERT).await, "25006");
    let mut admin = server.control(tenant.database()).await.unwrap();
    assert!(freeze::changes(&mut admin).await.unwrap().is_empty());
    run(&mut session, "SELECT nextval('patient_id_seq')::text").await.unwrap();
    assert_eq!(freeze::changes(&mut admin).await.unwrap(), ["sequence public.patient_id_seq changed"]);
    server.execute_ending_blockers(tenant.database(), &[freeze::remove()]).await.unwrap();
    run(&mut session, INSERT).await.unwrap();
}
