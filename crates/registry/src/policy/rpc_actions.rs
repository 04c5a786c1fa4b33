//! Maps each RPC to its action. The match is exhaustive, so a new RPC fails the build here.

use reeve_domain::policy::Action;
use reeve_proto::Rpc;

/// Whether an action is a change that a user requested. The others are reads, or programs' reports about themselves.
pub fn is_change(action: Action) -> bool {
    match action {
        Action::CreateTenant
        | Action::ChangeTenant
        | Action::DeleteTenant
        | Action::ChangeGroup
        | Action::CancelOperation
        | Action::ChangeCluster
        | Action::ChangeAccess
        | Action::ChangeAlert
        | Action::ExportTenant
        | Action::PushSchema => true,
        Action::ResolveTenant
        | Action::ReadCredential
        | Action::ReadTenant
        | Action::ReadGroup
        | Action::ReadOperation
        | Action::ReadCluster
        | Action::ReadAccess
        | Action::ReadAudit
        | Action::ReadAlert
        | Action::ReadSchema
        | Action::ServeAsAgent
        | Action::KnowSelf
        | Action::Join => false,
    }
}

/// The action that an RPC requires.
pub fn action(rpc: Rpc) -> Action {
    match rpc {
        Rpc::ResolverResolve | Rpc::ResolverBatchResolve | Rpc::ResolverWatch => Action::ResolveTenant,
        Rpc::ResolverGetCredential | Rpc::ResolverAcknowledgeCredential => Action::ReadCredential,

        Rpc::TenantCreateTenant => Action::CreateTenant,
        Rpc::TenantGetTenant | Rpc::TenantListTenants => Action::ReadTenant,
        Rpc::TenantUpdateTenant
        | Rpc::TenantSuspendTenant
        | Rpc::TenantResumeTenant
        | Rpc::TenantSetAllowlist => Action::ChangeTenant,
        Rpc::TenantDeleteTenant => Action::DeleteTenant,

        Rpc::DatabaseListFindings | Rpc::DatabaseListCredentials | Rpc::DatabaseGetHealth => {
            Action::ReadTenant
        }
        Rpc::DatabaseScanIsolation | Rpc::DatabaseRotateCredential => Action::ChangeTenant,

        Rpc::GroupListRegions | Rpc::GroupListGroups | Rpc::GroupGetGroup => Action::ReadGroup,
        Rpc::GroupCreateRegion | Rpc::GroupFenceGroup | Rpc::GroupUnfenceGroup => Action::ChangeGroup,
        Rpc::GroupGetGroupConfig | Rpc::GroupGetReplication => Action::ReadGroup,
        Rpc::GroupUpdateGroupConfig | Rpc::GroupRestartGroup | Rpc::GroupManageReplication => {
            Action::ChangeGroup
        }

        Rpc::OperationGetOperation
        | Rpc::OperationListOperations
        | Rpc::OperationWaitOperation
        | Rpc::OperationWatchOperation
        | Rpc::OperationGetOperationLimits => Action::ReadOperation,
        Rpc::OperationCancelOperation | Rpc::OperationRetryOperation => Action::CancelOperation,

        Rpc::ClusterGetCluster => Action::ReadCluster,
        Rpc::ClusterRemoveNode
        | Rpc::ClusterTransferLeader
        | Rpc::ClusterSaveSnapshot
        | Rpc::OperationSetOperationLimits => Action::ChangeCluster,
        Rpc::ClusterRenewNode => Action::KnowSelf,

        Rpc::AccessCreateJoinToken | Rpc::AccessRevokePrincipal => Action::ChangeAccess,
        Rpc::AccessListPrincipals => Action::ReadAccess,
        Rpc::AccessRenewCertificate | Rpc::AccessWhoAmI => Action::KnowSelf,

        Rpc::AlertListAlerts => Action::ReadAlert,
        Rpc::AlertAcknowledgeAlert | Rpc::AlertTestAlert => Action::ChangeAlert,

        Rpc::SchemaListSchemas | Rpc::SchemaGetSchema | Rpc::SchemaGetSchemaChunks => Action::ReadSchema,
        Rpc::SchemaUploadSchemaChunks | Rpc::SchemaPushSchema => Action::PushSchema,

        Rpc::BackupListBackups | Rpc::BackupListSummaries => Action::ReadTenant,
        Rpc::BackupListStores | Rpc::BackupGetStoreCheck => Action::ReadGroup,
        Rpc::BackupAddStore | Rpc::BackupRemoveStore => Action::ChangeCluster,
        Rpc::BackupCreateBackup | Rpc::BackupVerifyBackup | Rpc::BackupSetLegalHold => Action::ChangeTenant,
        Rpc::BackupUpdatePolicy
        | Rpc::BackupRemoveBackup
        | Rpc::BackupRestoreTenant
        | Rpc::BackupUndoRestore
        | Rpc::BackupDiscardReplaced
        | Rpc::BackupRecoverTenant => Action::DeleteTenant,
        Rpc::BackupCloneTenant | Rpc::BackupUndeleteTenant => Action::CreateTenant,
        Rpc::BackupExportTenant => Action::ExportTenant,
        Rpc::AgentGetBackupStore | Rpc::AgentGetBackupKey | Rpc::AgentSyncStores => Action::ServeAsAgent,
        Rpc::AgentSyncWalArchive | Rpc::AgentGetWalRepository => Action::ServeAsAgent,
        Rpc::BackupMoveTenant | Rpc::BackupDrainGroup | Rpc::BackupCancelEvacuation => Action::ChangeTenant,
        Rpc::BackupRecoverGroup => Action::DeleteTenant,
        Rpc::BackupGetEvacuation => Action::ReadTenant,
        Rpc::BackupUpgradeGroup => Action::ChangeTenant,
        Rpc::BackupMoveTenantBack => Action::DeleteTenant,
        Rpc::GroupCordonGroup => Action::ChangeGroup,
        // It lengthens certificates and delays revocations.
        Rpc::GroupSetOfflineLimit => Action::ChangeCluster,

        Rpc::MigrationGetSchemaStatus | Rpc::MigrationGetRollout | Rpc::MigrationListRollouts => {
            Action::ReadTenant
        }
        Rpc::MigrationMigrateTenant
        | Rpc::MigrationPinTenant
        | Rpc::MigrationSetTenantChannel
        | Rpc::MigrationCheckDrift
        | Rpc::MigrationStartRollout
        | Rpc::MigrationManageRollout => Action::ChangeTenant,
        // The caller's command can read every row, as an export does.
        Rpc::MigrationBuildTemplate | Rpc::MigrationExecRollout => Action::ExportTenant,

        Rpc::UsageGetGroupUsage => Action::ReadGroup,
        Rpc::UsageListTenantLoad | Rpc::UsageGetActivity => Action::ReadTenant,
        Rpc::UsageCancelSession => Action::ChangeTenant,
        Rpc::UsageSyncUsage => Action::ServeAsAgent,

        Rpc::AuditTailRecords | Rpc::AuditListShards => Action::ReadAudit,

        // It measures the fixed overhead of Resolve, so it is authorized in the same way.
        Rpc::BenchEmpty => Action::ResolveTenant,

        Rpc::AgentSession | Rpc::AgentRenew | Rpc::AgentSyncReplication | Rpc::AgentGetAdmission => {
            Action::ServeAsAgent
        }

        Rpc::AgentJoin | Rpc::ClusterJoinNode | Rpc::AccessEnroll => Action::Join,
    }
}
