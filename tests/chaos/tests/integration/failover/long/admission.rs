//! A standby applies changes to tenants, and has no findings after its promotion.

use anyhow::{Result, ensure};
use reeve_client::request_id;
use reeve_client::v1::{
    DeleteTenantRequest, PostgresSetting, RotateCredentialRequest, SetAllowlistRequest,
    UpdateGroupConfigRequest,
};
use reeve_local::{Agent, http, until};

use crate::failover::admission::{
    ensure_no_finding_ever, onboard, open, scan, suspend, switch_over, wait_ended, wait_refused,
};
use crate::failover::fixture::{GROUP, TIMEOUT, builder, wait_done};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_applies_changes_to_tenants_and_has_no_findings_once_promoted() -> Result<()> {
    let fleet = builder().members(2).start().await?;
    let mut logins = Vec::new();
    for slug in ["rotated", "suspended", "deleted"] {
        logins.push(onboard(&fleet, slug).await?);
    }
    let primary = fleet.wait_replicated(GROUP).await?;
    let standby = fleet.agents().iter().find(|agent| agent.name() != primary.name()).unwrap();
    let mut sessions = Vec::new();
    for login in &logins {
        sessions.push(open(standby, login).await?);
    }

    let rotate = RotateCredentialRequest {
        request_id: request_id(),
        tenant: "rotated".to_owned(),
        leaked: true,
        ..Default::default()
    };
    let response = fleet.api().databases().rotate_credential(rotate).await?;
    wait_done(&fleet, &response.into_inner().operation.unwrap()).await?;
    suspend(&fleet, "suspended").await?;
    let delete = DeleteTenantRequest {
        request_id: request_id(),
        tenant: "deleted".to_owned(),
        confirm: "deleted".to_owned(),
        skip_backup: true,
        ..Default::default()
    };
    let response = fleet.api().tenants().delete_tenant(delete).await?;
    wait_done(&fleet, &response.into_inner().operation.unwrap()).await?;
    for (session, login) in sessions.into_iter().zip(&logins) {
        wait_ended(session).await?;
        wait_refused(standby, login).await?;
    }

    let allowlist = SetAllowlistRequest {
        request_id: request_id(),
        tenant: "rotated".to_owned(),
        allowlist_cidrs: vec!["192.0.2.0/24".to_owned()],
        ends_all: true,
        ..Default::default()
    };
    let response = fleet.api().tenants().set_allowlist(allowlist).await?;
    wait_done(&fleet, &response.into_inner().operation.unwrap()).await?;
    let hba = |agent: &Agent| std::fs::read_to_string(agent.postgres().data_dir().join("pg_hba.conf"));
    until("the same pg_hba.conf on both members", TIMEOUT, async || {
        let rules = hba(standby)?;
        ensure!(rules.contains("192.0.2.0/24") && rules == hba(primary)?, "{rules}");
        Ok(Some(()))
    })
    .await?;

    let config = UpdateGroupConfigRequest {
        request_id: request_id(),
        group: GROUP.to_owned(),
        set: vec![PostgresSetting {
            name: "work_mem".to_owned(),
            value: "7MB".to_owned(),
            ..Default::default()
        }],
        ..Default::default()
    };
    fleet.api().groups().update_group_config(config).await?;
    until("the setting on the standby", TIMEOUT, async || {
        Ok((standby.postgres().ask("postgres", "SHOW work_mem").await? == "7MB").then_some(()))
    })
    .await?;

    switch_over(&fleet, standby).await?;
    scan(&fleet, "rotated").await?;
    wait_refused(standby, &logins[1]).await?;
    until("only the new primary to run isolation checks", TIMEOUT, async || {
        for (agent, checks) in [(&**standby, true), (primary, false)] {
            let page = http::get(&agent.http()?, "/metrics").await?;
            let has_round = !page.contains("reeve_isolation_audit_last_timestamp_seconds 0\n");
            ensure!(has_round == checks && page.contains("reeve_tenant_up{") == checks, "{page}");
            ensure!(page.contains("reeve_member_role{role=\"primary\"} 1") == checks, "{page}");
            ensure!(page.contains("reeve_isolation_audit_findings 0\n"), "{page}");
        }
        Ok(Some(()))
    })
    .await?;
    ensure_no_finding_ever(&fleet).await?;
    fleet.shutdown().await
}
