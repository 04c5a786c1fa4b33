//! A Python client uses gRPC reflection instead of `.proto` files to describe every service and to call the health
//! check.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use reeve_interop::{Language, Program, TestFleet, Toolchain};
use reeve_proto::Rpc;

use super::{connection_args, service_config};

pub(super) async fn describes_every_service(world: &TestFleet, tools: &Toolchain) -> Result<()> {
    let mut command = tools.command(Language::Python, "reflection");
    command.args(connection_args(world, Language::Python, &world.identity("ehr"), &service_config()));
    let lines = Program::start(command)?.leave().await?;

    let paths = lines.iter().filter_map(|line| line["paths"].as_array()).flatten();
    let described: BTreeSet<&str> = paths.filter_map(|path| path.as_str()).collect();
    let health = ["/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"];
    let served: BTreeSet<&str> = Rpc::ALL.iter().map(|rpc| rpc.path()).chain(health).collect();
    ensure!(described == served, "{:?}", described.symmetric_difference(&served));
    ensure!(lines.iter().any(|line| line["status"] == "SERVING"), "{lines:?}");
    ensure!(lines.iter().any(|line| line["same"] == true), "{lines:?}");
    Ok(())
}
