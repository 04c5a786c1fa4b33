//! Runs the browser test tests/browser/story.js against a fleet with three registry nodes, a primary with a standby,
//! and a WAL archive.

use anyhow::{Context, Result, bail};
use reeve_client::grpc::Api;
use reeve_client::v1::{self, Role};
use reeve_local::{Fleet, Node, console, until};

use crate::console::chromium;
use crate::migrations::fixture::{Channel, PATIENT, TIMEOUT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_person_runs_a_fleet_in_chromium_until_revoked() -> Result<()> {
    let fleet = Fleet::builder().nodes(3).regions(["vn"]).members(2).direct().start().await?;
    fleet.wait_replicated("vn-1").await?;
    let app = Channel::new(&fleet, "clinic", &[("1_init.sql", PATIENT)]).await?;
    app.expect("backup policy --every off", 0, &[])?;
    fleet.add_backup_stores(7).await?;
    app.onboard("vn", &["bach-mai", "viet-duc", "tu-du"]).await?;
    app.expect("token create --role auditor --name reports", 0, &[])?;
    let person = fleet.enroll(Role::Admin, "on-call", &[]).await?;
    let serving = fleet.node(1)?;
    chromium::run("story.js", async |request: &str| {
        if let Some(sql) = request.strip_prefix("sql ") {
            return app.sql("cho-ray", sql).await;
        }
        match request {
            "sign-in link" => return Ok(serving.web_url() + &console::sign_in_path(serving, &person).await?),
            "password" => return password(&fleet).await,
            "kill the leader" => return kill_leader(&app, serving).await,
            "start a failing rollout" => {
                app.push(&[(
                    "2_unique.sql",
                    "-- Two rows have the same name.\nALTER TABLE patient ADD UNIQUE (name);",
                )])?;
                app.expect("rollout start clinic --canary bach-mai --waves 50% --wait", 9, &[])?;
            }
            "kill the other node" => {
                let other = fleet.nodes().iter().find(|node| node.id() != serving.id() && node.is_running());
                other.context("no other node is running")?.kill9()?;
            }
            "kill this node" => serving.kill9()?,
            "start all nodes" => {
                fleet.nodes().iter().try_for_each(|node| node.start())?;
                fleet.wait_all_ready().await?;
                fleet.wait_replicated("vn-1").await?;
            }
            "revoke" => {
                let id = format!("spiffe://{}/person/on-call", fleet.cluster());
                app.expect(&format!("principal revoke {id} --confirm {id}"), 0, &[])?;
                // The node that serves the browser must apply the revocation before the script continues.
                // `list_principals` is a linearizable read, so it waits until the node has caught up.
                serving.api().access().list_principals(v1::ListPrincipalsRequest::default()).await?;
            }
            other => bail!("unknown request {other}"),
        }
        Ok(String::new())
    })
    .await?;
    drop(app);
    fleet.shutdown().await
}

async fn password(fleet: &Fleet) -> Result<String> {
    let request = v1::GetTenantRequest { tenant: "cho-ray".to_owned(), ..Default::default() };
    let tenant = fleet.api().tenants().get_tenant(request).await?.into_inner().tenant;
    let request =
        v1::GetCredentialRequest { tenant_id: tenant.context("no tenant")?.id, ..Default::default() };
    let service = Api::connect(&fleet.addresses(), &fleet.enroll(Role::Service, "reader", &[]).await?)?;
    Ok(service.resolver().get_credential(request).await?.into_inner().password)
}

/// Kills the leader, and returns its id. The node that serves the browser must stay up. If that node is the leader,
/// this function first transfers leadership to another node.
async fn kill_leader(app: &Channel<'_>, serving: &Node) -> Result<String> {
    let leader = until("another node to become leader", TIMEOUT, async || {
        let leader = app.fleet.leader().await?.id();
        if leader == serving.id() {
            serving.api().cluster().transfer_leader(v1::TransferLeaderRequest::default()).await?;
        }
        Ok((leader != serving.id()).then_some(leader))
    })
    .await?;
    app.fleet.node(leader)?.kill9()?;
    Ok(leader.to_string())
}
