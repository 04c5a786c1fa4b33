//! Runs a fleet on one machine: registry nodes, agents and PostgreSQL instances as child processes.
//!
//! ```text
//! Fleet ─┬─► Node   reeve-registry ◄─┐
//!        ├─► Agent  reeve-agent ◄────┼─ FaultProxy: on every link between two processes; cuts, delays or freezes it
//!        │            └► PostgreSQL ◄┘
//!        └─► PidFile  lists the child processes, so that the next run can stop them if this run is killed
//! ```
//! The fleet is set up like a real cluster, with `cluster init`, join tokens and configuration files. The programs
//! have no special features for a local fleet.

mod agent;
mod clinic;
mod config;
pub mod console;
pub mod consumer;
pub mod docs;
pub mod fake_agent;
mod fault_proxy;
mod fleet;
pub mod http;
pub mod leak_scan;
pub mod nginx;
mod node;
mod poll;
mod port_plan;
mod postgres;
pub mod provider;
mod schemas;
mod system;
pub mod tenants;

pub use agent::Agent;
pub use clinic::Clinic;
pub use fault_proxy::{FaultProxies, FaultProxy, ProxyMode};
pub use fleet::{Builder, Fleet, RestartPolicy};
pub use node::Node;
pub use poll::{until, until_precisely};
pub use postgres::Postgres;
pub use provider::{ExternalAddress, Provider};
pub use schemas::{EXAMPLE_CHANNELS, examples_dir};
pub use system::binaries::{Binaries, program, registry as registry_program};
pub use system::pid_file::stop_orphans;
pub use system::ports::free as free_ports;
