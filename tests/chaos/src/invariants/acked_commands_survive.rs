//! Every acknowledged command is applied exactly once on every node. A tenant's last command determines its state.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use reeve_client::grpc::Api;
use reeve_client::v1::read_level::Level;
use reeve_client::v1::tenant::State;
use reeve_client::v1::{GetClusterRequest, ListOperationsRequest, ListTenantsRequest, ReadLevel};
use reeve_local::{Fleet, until};
use reeve_proto::paging;

use super::Mutant;
use crate::history::{History, TenantAction};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Each node's tenants and state hash.
#[derive(Clone, Debug)]
pub struct Observation {
    pub nodes: Vec<NodeView>,
}

#[derive(Clone, Debug)]
pub struct NodeView {
    /// Tenant ids and states by slug. More than one entry for a slug is a violation.
    pub tenants: BTreeMap<String, Vec<(String, State)>>,
    pub operations: Vec<String>,
    pub state_hash: String,
}

pub const MUTANTS: &[Mutant<Observation>] = &[
    ("an acknowledged tenant is gone from one node", |seen| {
        seen.nodes[0].tenants.pop_first();
    }),
    ("a tenant was created twice", |seen| {
        if let Some(ids) = seen.nodes[1].tenants.values_mut().next() {
            ids.push(("t_000000000000".to_owned(), State::Active));
        }
    }),
    ("an acknowledged operation is gone", |seen| {
        seen.nodes[2].operations.pop();
    }),
    ("an acknowledged resume was lost", |seen| {
        let first = seen.nodes[2].tenants.values_mut().flatten().next();
        if let Some((_, state)) = first {
            *state = State::Suspended;
        }
    }),
    ("one node has a different state hash", |seen| seen.nodes[1].state_hash.push('0')),
];

/// Reads everything from every node with linearizable reads.
pub async fn observe(fleet: &Fleet) -> Result<Observation> {
    let hashes = agreed(fleet).await?;
    let mut nodes = Vec::new();
    for (node, state_hash) in fleet.nodes().iter().zip(hashes) {
        let api = node.api();
        nodes.push(NodeView {
            tenants: tenants(&api).await?,
            operations: operations(&api).await?,
            state_hash,
        });
    }
    Ok(Observation { nodes })
}

pub fn verify(history: &History, seen: &Observation) -> Result<()> {
    for (n, view) in seen.nodes.iter().enumerate() {
        verify_view(history, view).with_context(|| format!("as node {} sees it", n + 1))?;
    }
    let first = seen.nodes.first().context("no node was asked")?;
    ensure!(seen.nodes.iter().all(|view| view.state_hash == first.state_hash), "the nodes' states differ");
    Ok(())
}

fn verify_view(history: &History, view: &NodeView) -> Result<()> {
    for (call, tenant, operation) in history.acked() {
        if !operation.is_empty() {
            ensure!(view.operations.iter().any(|id| id == operation), "{operation} of {} is gone", call.slug);
        }
        let found = view.tenants.get(&call.slug).map(Vec::as_slice).unwrap_or_default();
        let wish = history.last_wish(&call.slug);
        match (wish, found) {
            (Some(TenantAction::Delete), []) => {}
            (Some(TenantAction::Delete), _) => bail!("{} was deleted but still exists", call.slug),
            (_, []) => bail!("{} was acknowledged but is missing", call.slug),
            (_, [(id, state)]) => {
                ensure!(id == tenant, "{} has id {id} but was acknowledged as {tenant}", call.slug);
                let is_suspended = *state == State::Suspended;
                ensure!(is_suspended == (wish == Some(TenantAction::Suspend)), "{} is {state:?}", call.slug);
            }
            (_, many) => bail!("{} exists {} times", call.slug, many.len()),
        }
    }
    Ok(())
}

/// Every node's state hash, all taken at the same revision.
async fn agreed(fleet: &Fleet) -> Result<Vec<String>> {
    until("all nodes at one revision", TIMEOUT, async || {
        let mut views = Vec::new();
        for node in fleet.nodes() {
            let level = ReadLevel { level: Some(Level::Stale(Default::default())) };
            let cluster = node
                .api()
                .cluster()
                .get_cluster(GetClusterRequest {
                    read: Some(level),
                    with_state_hash: true,
                    content_only: false,
                })
                .await?;
            let cluster = cluster.into_inner();
            views.push((cluster.freshness.unwrap_or_default().revision, cluster.state_hash));
        }
        let is_one = views.windows(2).all(|pair| pair[0].0 == pair[1].0);
        Ok(is_one.then(|| views.into_iter().map(|(_, hash)| hash).collect()))
    })
    .await
}

async fn tenants(api: &Api) -> Result<BTreeMap<String, Vec<(String, State)>>> {
    let mut found: BTreeMap<String, Vec<_>> = BTreeMap::new();
    let listed = paging::all(|page_token| async move {
        api.tenants()
            .list_tenants(ListTenantsRequest { page_size: 1000, page_token, ..Default::default() })
            .await
    });
    for tenant in listed.await?.tenants {
        let state = tenant.state();
        found.entry(tenant.slug).or_default().push((tenant.id, state));
    }
    Ok(found)
}

async fn operations(api: &Api) -> Result<Vec<String>> {
    let listed = paging::all(|page_token| async move {
        api.operations()
            .list_operations(ListOperationsRequest { page_size: 1000, page_token, ..Default::default() })
            .await
    });
    Ok(listed.await?.operations.into_iter().map(|operation| operation.id).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Call, Outcome};

    #[test]
    fn correct_observation_passes_and_every_mutant_is_detected() {
        let (tenant, operation) = ("t_0123456789ab".to_owned(), "op_0123456789abcdef".to_owned());
        let view = NodeView {
            tenants: [("a".to_owned(), vec![(tenant.clone(), State::Active)])].into(),
            operations: vec![operation.clone()],
            state_hash: "00".into(),
        };
        let call = |wanted, operation: &str| Call {
            wanted,
            slug: "a".into(),
            request_id: "r".into(),
            outcome: Outcome::Acked { tenant: tenant.clone(), operation: operation.to_owned() },
        };
        let calls = vec![
            call(TenantAction::Create, &operation),
            call(TenantAction::Suspend, ""),
            call(TenantAction::Resume, ""),
        ];
        let history = History { calls, ..History::default() };
        let seen = Observation { nodes: vec![view; 3] };
        super::super::hold("acked_commands_survive", &history, &seen, verify, MUTANTS).unwrap();
    }
}
