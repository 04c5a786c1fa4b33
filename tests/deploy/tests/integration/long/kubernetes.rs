//! Follows the manual on a real Kubernetes cluster. The stages and their checks are in `tests/deploy/scenarios`.

use std::process::Command;

use anyhow::Result;

use crate::fixture::kubernetes::Cluster;
use crate::fixture::{from_script, repo};

#[test]
fn the_guide_loses_no_acknowledged_row_from_the_installation_to_the_recovery() -> Result<()> {
    Cluster::start()?.map_or(Ok(()), |cluster| cluster.play("guide"))
}

#[test]
fn a_fleet_of_the_last_release_is_upgraded_with_kustomize_and_adopted_by_helm() -> Result<()> {
    // Build the old programs before the cluster competes for the CPU.
    if from_script(&mut Command::new(repo("scripts/release/last-release.sh")))?.is_none() {
        return Ok(());
    }
    Cluster::start()?.map_or(Ok(()), |cluster| cluster.play("kustomize"))
}
