//! Typed clients for the registry's gRPC services. They share one failover channel.

use reeve_pki::connector;
use reeve_pki::connector::MESSAGE_BYTES_MAX;
use reeve_pki::{Connector, Credentials, ExpectedNode, Tuning};
use reeve_proto::v1::access_service_client::AccessServiceClient;
use reeve_proto::v1::agent_service_client::AgentServiceClient;
use reeve_proto::v1::alert_service_client::AlertServiceClient;
use reeve_proto::v1::audit_service_client::AuditServiceClient;
use reeve_proto::v1::backup_service_client::BackupServiceClient;
use reeve_proto::v1::ca_service_client::CaServiceClient;
use reeve_proto::v1::cdc_service_client::CdcServiceClient;
use reeve_proto::v1::checkpoint_service_client::CheckpointServiceClient;
use reeve_proto::v1::cluster_service_client::ClusterServiceClient;
use reeve_proto::v1::compliance_service_client::ComplianceServiceClient;
use reeve_proto::v1::database_service_client::DatabaseServiceClient;
use reeve_proto::v1::encryption_service_client::EncryptionServiceClient;
use reeve_proto::v1::erasure_service_client::ErasureServiceClient;
use reeve_proto::v1::group_service_client::GroupServiceClient;
use reeve_proto::v1::identity_service_client::IdentityServiceClient;
use reeve_proto::v1::integrity_service_client::IntegrityServiceClient;
use reeve_proto::v1::key_service_client::KeyServiceClient;
use reeve_proto::v1::login_service_client::LoginServiceClient;
use reeve_proto::v1::maintenance_service_client::MaintenanceServiceClient;
use reeve_proto::v1::mask_service_client::MaskServiceClient;
use reeve_proto::v1::migration_service_client::MigrationServiceClient;
use reeve_proto::v1::operation_service_client::OperationServiceClient;
use reeve_proto::v1::policy_service_client::PolicyServiceClient;
use reeve_proto::v1::resolver_service_client::ResolverServiceClient;
use reeve_proto::v1::schema_service_client::SchemaServiceClient;
use reeve_proto::v1::tenant_service_client::TenantServiceClient;
use reeve_proto::v1::usage_service_client::UsageServiceClient;
use reeve_proto::v1::webhook_service_client::WebhookServiceClient;

use super::Failover;
use crate::Error;

/// Clients for the registry's API. Calls fail over between nodes; a write is retried only if it has a `request_id`.
#[derive(Clone)]
pub struct Api {
    channel: Failover,
}

impl Api {
    /// Creates clients that call `nodes` and authenticate with `credentials`. Connections are opened on first use.
    pub fn connect(nodes: &[String], credentials: &Credentials) -> Result<Api, Error> {
        let connector = connector(credentials, ExpectedNode::AnyNode)
            .map_err(|e| Error::Invalid { what: "credentials", why: e.to_string() })?;
        Api::over(nodes, &connector, &Tuning::default())
    }

    /// Creates clients that call `nodes` through a custom connector.
    pub fn over(nodes: &[String], connector: &Connector, tuning: &Tuning) -> Result<Api, Error> {
        Ok(Api { channel: Failover::new(nodes, connector, tuning)? })
    }

    /// Clients without any node. Every call fails at once.
    #[cfg(feature = "mock")]
    pub(crate) fn nowhere() -> Api {
        Api { channel: Failover::nowhere() }
    }

    /// The underlying channel, for use with another generated client.
    pub fn channel(&self) -> &Failover {
        &self.channel
    }
}

macro_rules! services {
    ($($name:ident: $client:ident),* $(,)?) => {
        impl Api {
            $(pub fn $name(&self) -> $client<Failover> {
                $client::new(self.channel.clone())
                    .max_decoding_message_size(MESSAGE_BYTES_MAX)
                    .max_encoding_message_size(MESSAGE_BYTES_MAX)
            })*
        }
    };
}

services! {
    access: AccessServiceClient,
    agents: AgentServiceClient,
    alerts: AlertServiceClient,
    audit: AuditServiceClient,
    backups: BackupServiceClient,
    ca: CaServiceClient,
    checkpoints: CheckpointServiceClient,
    cdc: CdcServiceClient,
    cluster: ClusterServiceClient,
    databases: DatabaseServiceClient,
    compliance: ComplianceServiceClient,
    encryption: EncryptionServiceClient,
    groups: GroupServiceClient,
    identities: IdentityServiceClient,
    integrity: IntegrityServiceClient,
    maintenance: MaintenanceServiceClient,
    erasures: ErasureServiceClient,
    logins: LoginServiceClient,
    keys: KeyServiceClient,
    masks: MaskServiceClient,
    migrations: MigrationServiceClient,
    operations: OperationServiceClient,
    policies: PolicyServiceClient,
    resolver: ResolverServiceClient,
    schemas: SchemaServiceClient,
    tenants: TenantServiceClient,
    webhooks: WebhookServiceClient,
    usage: UsageServiceClient,
}
