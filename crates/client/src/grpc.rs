//! Everything that depends on tonic: clients for the registry, and tenant selection for a service's own tonic server.
//!
//! tonic is in maintenance mode and may have to be replaced. For that reason, only this module exposes tonic's types
//! or types generated for tonic. Code that avoids this module would be unaffected by a replacement.
//!
//! # Tenants in a tonic server
//! Wrap the service in a [`TenantLayer`](crate::TenantLayer). Before a method runs, the layer finds the tenant or
//! rejects the call.
//! If you cannot use a layer, use a [`TenantInterceptor`]. In both cases a method gets its tenant from [`tenant`]:
//!
//! ```
//! # use reeve_client::grpc::v1::{EmptyRequest, EmptyResponse};
//! # use reeve_client::grpc::v1::bench_service_client::BenchServiceClient as VisitsClient;
//! # use reeve_client::grpc::v1::bench_service_server::{BenchService as Visits, BenchServiceServer as VisitsServer};
//! # use tokio_stream::wrappers::TcpListenerStream;
//! use reeve_client::{FleetMock, Refused, Selector, grpc, select::Select};
//! use tonic::{Code, Request, Response, Status, transport::{Endpoint, Server}};
//!
//! struct Clinic;
//!
//! #[tonic::async_trait]
//! impl Visits for Clinic {
//!     async fn empty(&self, request: Request<EmptyRequest>) -> Result<Response<EmptyResponse>, Status> {
//!         let db = grpc::tenant(request.extensions()).await?;
//!         let pool = db.read().await.map_err(Refused::from)?;
//!         // … a query of this hospital's visits …
//!         # let _ = pool;
//!         Ok(Response::new(EmptyResponse {}))
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mock = FleetMock::new();
//! mock.tenant("cho-ray", [Selector::domain("cho-ray.example")?]);
//! let tenants = grpc::TenantInterceptor::new(mock.fleet(), Select::domain());
//! let server = Server::builder()
//!     .layer(grpc::keep_host())
//!     .add_service(VisitsServer::with_interceptor(Clinic, tenants));
//! # let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
//! # let address = format!("http://{}", listener.local_addr()?);
//! # tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
//!
//! let ask = async |host: &str| {
//!     let node = Endpoint::from_shared(address.clone()).unwrap().origin(host.parse().unwrap());
//!     VisitsClient::new(node.connect_lazy()).empty(EmptyRequest {}).await
//! };
//! assert!(ask("http://cho-ray.example").await.is_ok());
//! assert_eq!(ask("http://nobody.example").await.unwrap_err().code(), Code::NotFound);
//! # Ok(())
//! # }
//! ```

pub use crate::{
    error::status::{RpcError, reason},
    layer::interceptor::{KeepHost, TenantInterceptor, keep_host, tenant},
    rpc::{AnsweredBy, Api, Failover},
};
/// Connection settings for registry nodes.
pub use reeve_pki::{Connector, Tuning};
/// The registry's messages, and the clients and servers that were generated for them.
pub use reeve_proto::v1;

/// The former name of [`RpcError`].
#[deprecated(note = "renamed to RpcError")]
pub type Said = RpcError;
