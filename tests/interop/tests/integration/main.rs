//! Tests of the Rust, Python and Node clients against real fleets.

mod contract;
mod docs;
mod examples;
mod long;
mod node_failures;
mod node_package;
mod packages;
mod reflection;
mod tls_verification;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use reeve_interop::{Language, TestFleet, root};

const LANGUAGES: [Language; 2] = [Language::Python, Language::Node];
const DOMAIN: &str = "cho-ray.example";

/// The path of the gRPC service config that Reeve ships for clients in every language.
fn service_config() -> PathBuf {
    root().join("deploy/clients/service-config.json")
}

/// The first arguments of every test program. Only Node.js gets the cluster name, which it uses to verify the
/// registry's certificate. Python verifies the host name instead.
fn connection_args(world: &TestFleet, language: Language, identity: &Path, config: &Path) -> Vec<OsString> {
    let mut all = vec![world.nodes().into(), identity.into()];
    if language == Language::Node {
        all.push(world.fleet.cluster().into());
    }
    all.push(config.into());
    all
}
