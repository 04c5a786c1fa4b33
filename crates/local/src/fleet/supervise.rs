//! Restarts processes that exit, as a service manager would.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tracing::{info, warn};

use super::RestartPolicy;
use crate::agent::Agent;
use crate::node::Node;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn start(
    restart: RestartPolicy,
    nodes: &[Arc<Node>],
    agents: &[Arc<Agent>],
) -> Option<JoinHandle<()>> {
    let nodes = if restart == RestartPolicy::Always { nodes.to_vec() } else { Vec::new() };
    let agents = agents.to_vec();
    (restart != RestartPolicy::Never).then(|| tokio::spawn(run(nodes, agents)))
}

async fn run(nodes: Vec<Arc<Node>>, agents: Vec<Arc<Agent>>) {
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    loop {
        ticks.tick().await;
        let nodes = nodes.iter().map(|node| (format!("n{}", node.id()), node.process()));
        let agents = agents.iter().map(|agent| (agent.name().to_owned(), agent.process()));
        for (name, process) in nodes.chain(agents) {
            match process.revive() {
                Ok(true) => info!(name, "a process died and was restarted"),
                Ok(false) => {}
                Err(error) => warn!(name, %error, "a process died and could not be restarted"),
            }
        }
    }
}
