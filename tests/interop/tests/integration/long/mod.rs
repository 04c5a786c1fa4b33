//! Rust, Python and Node clients get the same responses and tolerate the same failures.
//!
//! The test kills the registry's leader, rotates a tenant's credential, and freezes a registry node. Throughout, a
//! Python or Node service must resolve without errors and miss no watch event. It must also switch to the new
//! credential.

mod node_package;

use anyhow::{Context, Result};
use reeve_interop::{TestFleet, Toolchain, cases};

use crate::{LANGUAGES, contract, examples, node_failures, reflection, tls_verification};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rust_python_and_node_are_served_alike_also_while_the_leader_dies() -> Result<()> {
    let tools = Toolchain::ready()?;
    let world = TestFleet::start().await?;
    let cases = cases(world.known())?;
    contract::agrees("Rust", &cases, &contract::run_with_rust(&world, &cases).await?)?;
    for language in LANGUAGES {
        let seen = contract::run_with_language(&world, &tools, language, &cases).await?;
        contract::agrees(&format!("{language:?}"), &cases, &seen)?;
        tls_verification::verifies(&world, &tools, language).await?;
    }
    contract::only_python_asks_for_health(&world, &tools, &cases).await?;
    reflection::describes_every_service(&world, &tools).await?;
    examples::rust(&world).await?;
    for language in LANGUAGES {
        node_failures::lives(&world, &tools, language).await.with_context(|| format!("{language:?}"))?;
    }
    // Run these checks last. Their services exit without releasing their credentials, so a later rotation would keep
    // waiting for those services.
    for language in LANGUAGES {
        node_failures::leaves_a_node_that_is_alone(&world, &tools, language)
            .await
            .with_context(|| format!("{language:?}, watching a node without a quorum"))?;
    }
    world.fleet.shutdown().await
}
