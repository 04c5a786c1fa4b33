//! Runs Rust, Python and Node clients against a real fleet and checks that they get the same responses.
//!
//! ```text
//! contract.json ─► cases ─┬─► rust_client           through reeve-client: its Fleet, and the raw calls
//!                         ├─► python/contract.py    prints its responses
//!                         └─► node/contract.js      likewise        ─► matching: one comparison for all
//! python/live.py, node/live.js ─► program ─► watch_check: a service under load while the leader is killed
//! ```
//! The programs in `python` and `node` use only the proto files, without any of Reeve's client libraries. The
//! docs use `example.rs` and the Python modules as examples. The client packages in `clients/` have separate contract
//! tests, in `tests/integration/packages`.

mod cases;
pub mod example;
mod fixture;
mod matching;
mod program;
mod rust_client;
mod toolchain;
mod watch_check;

pub use cases::{Case, cases, verify};
pub use fixture::TestFleet;
pub use program::Program;
pub use rust_client::{ResolveQuery, ask};
pub use toolchain::{Language, Toolchain, root};
pub use watch_check::verify as verify_watch;
