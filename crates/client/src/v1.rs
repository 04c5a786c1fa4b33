//! The registry's message types, as used in this crate's signatures. Build them with `..Default::default()`, because
//! minor versions add fields. The generated tonic clients and servers are only in [`grpc::v1`](crate::grpc::v1):
//!
//! ```compile_fail
//! use reeve_client::v1::resolver_service_client::ResolverServiceClient;
//! ```

#![allow(hidden_glob_reexports, reason = "empty modules shadow the generated clients and servers")]

pub use reeve_proto::v1::*;

macro_rules! hidden {
    ($($service:ident)*) => { $(mod $service {})* };
}

hidden! {
    access_service_client access_service_server
    agent_service_client agent_service_server
    alert_service_client alert_service_server
    audit_service_client audit_service_server
    backup_service_client backup_service_server
    bench_service_client bench_service_server
    ca_service_client ca_service_server
    checkpoint_service_client checkpoint_service_server
    cdc_service_client cdc_service_server
    cluster_service_client cluster_service_server
    database_service_client database_service_server
    compliance_service_client compliance_service_server
    encryption_service_client encryption_service_server
    erasure_service_client erasure_service_server
    group_service_client group_service_server
    identity_service_client identity_service_server
    integrity_service_client integrity_service_server
    key_service_client key_service_server
    login_service_client login_service_server
    maintenance_service_client maintenance_service_server
    mask_service_client mask_service_server
    migration_service_client migration_service_server
    operation_service_client operation_service_server
    policy_service_client policy_service_server
    resolver_service_client resolver_service_server
    schema_service_client schema_service_server
    tenant_service_client tenant_service_server
    usage_service_client usage_service_server
    webhook_service_client webhook_service_server
}
