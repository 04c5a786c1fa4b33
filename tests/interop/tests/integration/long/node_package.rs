//! Runs the slow tests in `clients/node/test`.

use anyhow::Result;

use crate::node_package::run;

#[test]
fn no_request_fails_while_a_tenant_moves() -> Result<()> {
    run("moves")
}

#[test]
fn it_installs_from_its_tarball_and_from_a_git_url() -> Result<()> {
    run("install")
}

#[test]
fn it_works_with_each_supported_nestjs_prisma_and_node() -> Result<()> {
    run("versions")
}
