//! Uses libfaketime to check that a fleet recovers from a shutdown of 60 days.

use std::fs;
use std::os::unix::fs::symlink;

use anyhow::{Context, Result, ensure};
use reeve_client::JoinToken;
use reeve_local::Fleet;

use crate::cluster::certificate_expiry::{ADMIN_ACCESS, DAY, LONG_SHUTDOWN, Site, registry};
use crate::fixtures::admin::onboard;
use crate::fixtures::{SMALL_EHR, guide_steps};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fleet_comes_back_after_60_days_by_the_documented_commands() -> Result<()> {
    let builder = Fleet::builder().cluster("hospital").schema("ehr", SMALL_EHR);
    let fleet = builder.direct().start().await?;
    let agent = fleet.agent("vn-1")?;
    let mut site = Site::of(&fleet)?;
    symlink(agent.config(), site.path("agent.toml"))?;
    onboard(&fleet, "cho-ray").await?;
    site.enroll("service", "portal", "--dir portal")?;
    site.psql("INSERT INTO patient (mrn, family_name, given_name, birth_date) VALUES ('OLD-1', 'Trần', 'An', '1990-01-01')")?;
    site.ok("reeve cluster join-token --role admin --name late --ttl 24h --out late.token")?;
    site.ok("reeve cluster join-token --role agent --name vn-1 --region vn --out early.token")?;
    site.fails("reeve-agent --config agent.toml join --token-file early.token", "already joined")?;
    agent.stop().await?;
    let rotation = site.json("reeve secret rotate cho-ray --no-wait")?;
    for node in fleet.nodes() {
        node.stop().await?;
    }

    site.set_clock(60 * DAY);
    site.fails("reeve whoami", "admin-token")?;
    site.fails(&registry(""), "renew-certificate")?;
    site.fails(&registry("--set keys.path=missing.key renew-certificate"), "the root key is required")?;
    let steps = guide_steps::steps(LONG_SHUTDOWN)?;
    let (on_nodes, others) = steps.split_at(steps.iter().take_while(|step| step.machine == "n1").count());
    for node in fleet.nodes() {
        for step in on_nodes {
            match step.words.as_str() {
                "sudo systemctl start reeve-registry" => node.start()?,
                words => drop(site.ok(&words.replace("n1", &format!("n{}", node.id())))?),
            }
        }
    }
    // Request an admin token on every node. This also covers the followers, which forward the request to the leader.
    for node in fleet.nodes() {
        site.ok(
            &registry("admin-token --name ann --out ann.token").replace("n1", &format!("n{}", node.id()))
        )?;
    }
    site.follow(&guide_steps::steps(ADMIN_ACCESS)?).await?;
    site.fails("reeve cluster enroll --token-file late.token --name late", "TOKEN_")?;
    site.fails("reeve cluster check", "the certificate of spiffe://hospital/agent/vn-1 expired 59 days ago")?;
    site.ok("reeve cluster join-token --role agent --name vn-2 --region vn --out other.token")?;
    fs::write(site.path("foreign.token"), JoinToken::mint([7; 32])?.to_string())?;
    for (token, why) in [("other", "is for agent vn-2"), ("foreign", "is for another cluster")] {
        site.fails(&format!("reeve-agent --config agent.toml join --token-file {token}.token"), why)?;
    }
    site.follow(others).await?;

    // `renew-certificate` made each node issue a certificate to itself. The audit log must show that each node has
    // since replaced its self-issued certificate. The log must also contain every recovery step.
    for node in fleet.nodes() {
        let issued = site.audited("certificate.issue", &format!("node/{}", node.id()))?;
        ensure!(issued == if node.id() == 1 { 1 } else { 2 }, "node {}: {issued}", node.id());
    }
    ensure!(site.audited("admin.recover", "person/ann")? == 4);
    site.ok("reeve audit export audit.jsonl")?;
    site.ok("reeve audit verify audit.jsonl")?;
    // A password rotation was started before the shutdown. It must finish, and new operations must work.
    let id = rotation["id"].as_str().with_context(|| format!("no id in {rotation}"))?;
    site.ok(&format!("reeve op wait {id} --timeout 90s"))?;
    site.ok("reeve tenant create bach-mai --region vn --domain bach-mai.example --channel ehr")?;
    ensure!(site.psql("SELECT family_name FROM patient WHERE mrn = 'OLD-1'")? == "Trần");
    fleet.shutdown().await
}
