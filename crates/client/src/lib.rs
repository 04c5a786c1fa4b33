//! Finds tenants in a Reeve fleet and opens connections to their databases.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use reeve_client::{Access, Fleet, IdentityFiles, Selector};
//!
//! let fleet = Fleet::builder()
//!     .nodes(["n1.example:7400", "n2.example:7400", "n3.example:7400"])
//!     .identity(IdentityFiles::in_folder("/etc/ehr"))
//!     .build()?;
//!
//! let tenant = fleet.resolve(&Selector::domain("cho-ray.example")?).await?;
//! let pool = fleet.pool(&tenant, Access::Write).await?;
//! sqlx::query("insert into visit default values").execute(&pool).await?;
//! # Ok(())
//! # }
//! ```
//! Do not keep the pool. Request it again for each unit of work, because a failover or a password rotation replaces
//! the pool.
//!
//! # In a service
//! A [`TenantLayer`] finds the tenant of each request before the handler runs. A [`Select`](select::Select) specifies
//! whether the tenant is selected by host, by header or by verified token. Handlers only need a [`TenantDb`]
//! parameter. This example uses axum (feature `axum`), and replaces the registry with a `FleetMock` (feature `mock`):
//!
//! ```
//! use axum::{Router, body::Body, routing::get};
//! use http::Request;
//! use reeve_client::{FleetMock, Refused, Selector, TenantDb, TenantLayer, select::Select};
//! use tower::ServiceExt;
//!
//! async fn visits(db: TenantDb) -> Result<String, Refused> {
//!     let pool = db.read().await?;
//!     // … a query of this hospital's visits …
//!     # let _ = pool;
//!     Ok(format!("visits of {}", db.tenant().slug()))
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mock = FleetMock::new();
//! mock.tenant("cho-ray", [Selector::domain("cho-ray.example")?]);
//! let app = Router::new()
//!     .route("/visits", get(visits))
//!     .layer(TenantLayer::new(mock.fleet(), Select::domain()));
//!
//! let ask = async |host: &str| {
//!     let request = Request::get("/visits").header("host", host).body(Body::empty());
//!     app.clone().oneshot(request.unwrap()).await.unwrap().status()
//! };
//! assert_eq!(ask("cho-ray.example").await, 200);
//! assert_eq!(ask("nobody.example").await, 404);
//! # Ok(())
//! # }
//! ```
//! `examples/clinic.rs` is a complete service. A tonic server wraps its per-tenant services in the same layer:
//! `Server::builder().add_service(layer.layer(VisitsServer::new(visits)))`. Their methods call [`grpc::tenant`], and
//! rejected calls get a gRPC status. An interceptor is also available.
//!
//! # Stability
//! tonic's types appear only in [`grpc`]. `tests/surface/api.txt` lists the rest of the public API, and
//! `proto/tests/wire.txt` lists the fields of [`v1`]. Tests fail if the code no longer matches these lists. Before
//! 1.0, a breaking change needs a new minor version. From 1.0 on, it needs a new major version.
//!
//! # Features
//! - `tracing`: logs and spans, which name tenants by id. It is on by default, so that a broken watch or a failed
//!   certificate renewal does not go unnoticed. The `commit` function also needs this feature.
//! - `axum`: [`TenantDb`] is an extractor, and [`Refused`] is a response.
//! - `token`: `token::Tokens` verifies signed tokens.
//! - `metrics`: `Fleet::register_metrics`.
//! - `mock`: `FleetMock`.
//!
//! # Architecture
//! ```text
//! Fleet ─► cache (by claim) ◄─ watch ─┐
//!   │        └ miss ─► grpc::Api ─────┴─► grpc::Failover ─► node 1..n
//!   └─► pools (by tenant, placement, credential) ─► PostgreSQL, sslmode=verify-full
//! ```

#![cfg_attr(not(feature = "tracing"), allow(unused_variables, reason = "some variables are only logged"))]

mod cache;
#[cfg(feature = "tracing")]
mod commit;
mod error;
mod fleet;
pub mod grpc;
mod identity;
pub mod join;
pub mod layer;
#[cfg(feature = "metrics")]
mod metrics;
mod offline;
mod per_core;
mod pools;
mod request_id;
mod resolution;
mod rpc;
pub mod select;
mod selector;
mod single_flight;
#[cfg(feature = "stand")]
#[doc(hidden)]
pub mod stand;
mod stats;
mod tenant_db;
#[cfg(feature = "token")]
pub mod token;
mod trace;
#[doc(hidden)]
pub mod tunnel;
pub mod v1;
mod watch;

pub use cache::{GRACE, LEASE};
#[cfg(feature = "tracing")]
pub use commit::{CommitError, commit};
pub use error::Error;
pub use fleet::each_tenant::{JobError, TenantFilter};
#[cfg(feature = "mock")]
pub use fleet::mock::{Failure, FleetMock};
pub use fleet::warm_up::WarmUp;
pub use fleet::{Builder, Fleet};
pub use identity::IdentityFiles;
pub use layer::{TenantLayer, TenantService};
pub use pools::{Access, Limits};
pub use reeve_pki::{Credentials, JoinToken, KeyRequest};
pub use reeve_types::values::Claim;
/// The value of a tenant's setting.
pub use reeve_types::values::Setting;
/// Identifier and counter types that appear in this crate's signatures.
pub use reeve_types::{Epoch, PlacementNumber, Revision, TenantId};
pub use request_id::request_id;
pub use resolution::{Host, NotReady, Resolution};
pub use select::refused::Refused;
pub use selector::Selector;
pub use tenant_db::TenantDb;
