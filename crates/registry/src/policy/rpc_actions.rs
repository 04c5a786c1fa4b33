//! Maps each RPC to the permission that roles need and the action that policies name.
//! The match is exhaustive, so a new RPC fails the build here.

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
        | Action::CreateReadOnlyLogin
        | Action::CreateReadWriteLogin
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

/// The permission that the caller's role needs for an RPC.
pub fn action(rpc: Rpc) -> Action {
    row(rpc).0
}

/// The name of an RPC's action in policies.
pub fn policy_action(rpc: Rpc) -> &'static str {
    row(rpc).1
}

/// Each kind of change has a name of its own. Reads and programs' reports are named after their permission.
fn row(rpc: Rpc) -> (Action, &'static str) {
    use Action::*;
    let plain = |action: Action| (action, action.as_str());
    match rpc {
        Rpc::ResolverResolve | Rpc::ResolverBatchResolve | Rpc::ResolverWatch => plain(ResolveTenant),
        Rpc::ResolverGetCredential | Rpc::ResolverAcknowledgeCredential => plain(ReadCredential),

        Rpc::TenantGetTenant | Rpc::TenantListTenants => plain(ReadTenant),
        Rpc::TenantCreateTenant => (CreateTenant, "tenant.create"),
        Rpc::TenantUpdateTenant => (ChangeTenant, "tenant.update"),
        Rpc::TenantSuspendTenant => (ChangeTenant, "tenant.suspend"),
        Rpc::TenantResumeTenant => (ChangeTenant, "tenant.resume"),
        Rpc::TenantSetAllowlist => (ChangeTenant, "tenant.set_allowlist"),
        Rpc::TenantDeleteTenant => (DeleteTenant, "tenant.delete"),

        Rpc::DatabaseListFindings | Rpc::DatabaseListCredentials | Rpc::DatabaseGetHealth => {
            plain(ReadTenant)
        }
        Rpc::DatabaseScanIsolation => (ChangeTenant, "isolation.scan"),
        Rpc::DatabaseRotateCredential => (ChangeTenant, "credential.rotate"),

        Rpc::CdcGetStream | Rpc::CdcListStreams => plain(ReadTenant),
        // A stream hands over every row, as an export does, and an edit can redirect or unmask it. The others only act
        // on a sink that was allowed so.
        Rpc::CdcCreateStream => (ExportTenant, "cdc.create"),
        Rpc::CdcUpdateStream => (ExportTenant, "cdc.update"),
        Rpc::CdcPauseStream => (ChangeTenant, "cdc.pause"),
        Rpc::CdcResumeStream => (ChangeTenant, "cdc.resume"),
        Rpc::CdcResnapshotStream => (ChangeTenant, "cdc.resnapshot"),
        Rpc::CdcDeleteStream => (ChangeTenant, "cdc.delete"),

        Rpc::CaGetCa => plain(ReadCluster),
        Rpc::CaCheckCertificate => plain(KnowSelf),
        Rpc::CaRenewCa => (ChangeCluster, "ca.renew"),
        Rpc::CaRotateCa => (ChangeCluster, "ca.rotate"),

        Rpc::CheckpointGetCheckpointStatus | Rpc::CheckpointGetSignedCheckpoint => plain(ReadAudit),
        Rpc::CheckpointCreateCheckpoint => (ChangeCluster, "audit.request_checkpoint"),
        Rpc::CheckpointUpdateCheckpointSettings => (ChangeCluster, "audit.configure"),

        Rpc::ComplianceGetComplianceReport => plain(ReadAudit),
        Rpc::EncryptionGetEncryption => plain(ReadGroup),
        Rpc::EncryptionAttestEncryption => (ChangeGroup, "encryption.attest"),
        Rpc::EncryptionRequireEncryption => (ChangeCluster, "encryption.require"),

        Rpc::GroupListRegions | Rpc::GroupListGroups | Rpc::GroupGetGroup => plain(ReadGroup),
        Rpc::GroupGetGroupConfig | Rpc::GroupGetReplication => plain(ReadGroup),
        Rpc::GroupCreateRegion => (ChangeGroup, "region.create"),
        Rpc::GroupFenceGroup => (ChangeGroup, "group.fence"),
        Rpc::GroupUnfenceGroup => (ChangeGroup, "group.unfence"),
        Rpc::GroupCordonGroup => (ChangeGroup, "group.cordon"),
        Rpc::GroupUpdateGroupConfig => (ChangeGroup, "group.configure"),
        Rpc::GroupRestartGroup => (ChangeGroup, "group.restart"),
        Rpc::GroupManageReplication => (ChangeGroup, "group.set_replication"),
        // It lengthens certificates and delays revocations.
        Rpc::GroupSetOfflineLimit => (ChangeCluster, "group.set_offline_limit"),

        Rpc::OperationGetOperation
        | Rpc::OperationListOperations
        | Rpc::OperationWaitOperation
        | Rpc::OperationWatchOperation
        | Rpc::OperationGetOperationLimits => plain(ReadOperation),
        Rpc::OperationCancelOperation => (CancelOperation, "operation.cancel"),
        Rpc::OperationRetryOperation => (CancelOperation, "operation.retry"),
        Rpc::OperationSetOperationLimits => (ChangeCluster, "operation.set_limits"),

        Rpc::ClusterGetCluster => plain(ReadCluster),
        Rpc::ClusterRemoveNode => (ChangeCluster, "node.remove"),
        Rpc::ClusterTransferLeader => (ChangeCluster, "leader.transfer"),
        Rpc::ClusterSaveSnapshot => (ChangeCluster, "snapshot.save"),
        Rpc::ClusterRenewNode => plain(KnowSelf),

        Rpc::AccessCreateJoinToken | Rpc::IdentityCreateEnrollmentToken => {
            (ChangeAccess, "join_token.create")
        }
        Rpc::AccessRevokePrincipal => (ChangeAccess, "principal.revoke"),
        Rpc::AccessListPrincipals => plain(ReadAccess),
        Rpc::AccessRenewCertificate | Rpc::AccessWhoAmI => plain(KnowSelf),

        Rpc::IdentityListApiTokens | Rpc::IdentityListEnrollmentTokens | Rpc::IdentityListSessions => {
            plain(ReadAccess)
        }
        Rpc::IdentityCreateApiToken => (ChangeAccess, "api_token.create"),
        Rpc::IdentityRevokeApiToken | Rpc::IdentityRevokeEnrollmentToken => {
            (ChangeAccess, "principal.revoke")
        }
        Rpc::IdentityEndSession => (ChangeAccess, "session.end"),
        Rpc::IdentityReinstatePerson => (ChangeAccess, "principal.reinstate"),
        Rpc::IdentityUpdatePerson => (ChangeAccess, "principal.update"),
        Rpc::IdentityListPeople => plain(ReadCluster),
        Rpc::IdentityBackChannelLogout => (Join, "session.withdraw"),
        Rpc::IdentitySignOut | Rpc::IdentityCheckSession | Rpc::IdentityCreateSignInLink => plain(KnowSelf),
        Rpc::IdentityRedeemSignInLink
        | Rpc::IdentityStartDeviceSignIn
        | Rpc::IdentityFinishDeviceSignIn
        | Rpc::IdentityStartBrowserSignIn
        | Rpc::IdentityFinishBrowserSignIn => (Join, "session.sign_in"),

        Rpc::PolicyListPolicies => plain(ReadAccess),
        Rpc::PolicyApplyPolicy => (ChangeAccess, "policy.apply"),
        Rpc::PolicyRemovePolicy => (ChangeAccess, "policy.remove"),
        Rpc::PolicyListApprovals | Rpc::PolicyGetPolicyDecision => plain(ReadOperation),
        Rpc::PolicyDecideApproval => (CancelOperation, "approval.approve"),

        Rpc::KeyListKeys => plain(ReadCluster),
        Rpc::KeyExportKeyRing => (ChangeCluster, "key.export"),
        Rpc::KeyRotateKey => (ChangeCluster, "key.rotate"),
        Rpc::KeyRetireKey => (ChangeCluster, "key.retire"),
        Rpc::KeySetKeyProvider => (ChangeCluster, "key.set_provider"),
        Rpc::KeySetRecoveryKey => (ChangeCluster, "key.set_recovery_key"),
        Rpc::KeySetKeySchedule => (ChangeCluster, "key.schedule"),
        Rpc::KeyCancelKeyChange => (ChangeCluster, "key.cancel"),
        Rpc::KeySyncStoreKeys | Rpc::KeyRewrapBackupKeys => plain(ServeAsAgent),

        Rpc::AlertListAlerts => plain(ReadAlert),
        Rpc::AlertAcknowledgeAlert => (ChangeAlert, "alert.acknowledge"),
        Rpc::AlertTestAlert => (ChangeAlert, "alert.test"),

        Rpc::WebhookListWebhooks | Rpc::WebhookGetAllowedHosts => plain(ReadAlert),
        Rpc::WebhookCreateWebhook => (ChangeAlert, "webhook.create"),
        Rpc::WebhookUpdateWebhook => (ChangeAlert, "webhook.update"),
        Rpc::WebhookRemoveWebhook => (ChangeAlert, "webhook.remove"),
        Rpc::WebhookTestWebhook => (ChangeAlert, "webhook.test"),
        Rpc::WebhookReplayWebhook => (ChangeAlert, "webhook.replay"),
        Rpc::WebhookChangeAllowedHosts => (ChangeCluster, "allowed_host.change"),

        Rpc::SchemaListSchemas | Rpc::SchemaGetSchema | Rpc::SchemaGetSchemaChunks => plain(ReadSchema),
        Rpc::SchemaUploadSchemaChunks => (PushSchema, "schema.upload"),
        Rpc::SchemaPushSchema => (PushSchema, "schema.push"),
        Rpc::SchemaDeleteSchema => (PushSchema, "schema.delete"),

        Rpc::BackupListBackups | Rpc::BackupListSummaries | Rpc::BackupGetEvacuation => plain(ReadTenant),
        Rpc::BackupListStores | Rpc::BackupGetStoreCheck => plain(ReadGroup),
        Rpc::BackupAddStore => (ChangeCluster, "store.add"),
        Rpc::BackupRemoveStore => (ChangeCluster, "store.remove"),
        Rpc::BackupCreateBackup => (ChangeTenant, "backup.create"),
        Rpc::BackupVerifyBackup => (ChangeTenant, "backup.verify"),
        Rpc::BackupSetLegalHold => (ChangeTenant, "tenant.hold"),
        Rpc::BackupUpdatePolicy => (DeleteTenant, "backup.set_policy"),
        Rpc::BackupRemoveBackup => (DeleteTenant, "backup.remove"),
        Rpc::BackupRestoreTenant => (DeleteTenant, "tenant.restore"),
        Rpc::BackupUndoRestore => (DeleteTenant, "tenant.undo_restore"),
        Rpc::BackupDiscardReplaced => (DeleteTenant, "tenant.discard_replaced"),
        Rpc::BackupRecoverTenant => (DeleteTenant, "tenant.recover"),
        Rpc::BackupCloneTenant => (CreateTenant, "tenant.clone"),
        Rpc::BackupUndeleteTenant => (CreateTenant, "tenant.undelete"),
        Rpc::BackupExportTenant => (ExportTenant, "tenant.export"),
        Rpc::BackupMoveTenant => (ChangeTenant, "tenant.move"),
        Rpc::BackupMoveTenantBack => (DeleteTenant, "tenant.move_back"),
        Rpc::BackupDrainGroup => (ChangeTenant, "group.drain"),
        Rpc::BackupUpgradeGroup => (ChangeTenant, "group.upgrade"),
        Rpc::BackupRecoverGroup => (DeleteTenant, "group.recover"),
        Rpc::BackupCancelEvacuation => (ChangeTenant, "group.cancel_evacuation"),

        Rpc::MaskCloneMasked => (CreateTenant, "tenant.clone_masked"),
        Rpc::MaskExportMasked => (ExportTenant, "tenant.export_masked"),
        Rpc::MaskDraftMaskRules => (ChangeTenant, "mask.draft"),
        Rpc::MaskSetCopyExpiry => (DeleteTenant, "tenant.set_expiry"),
        Rpc::MaskListCopies => plain(ReadTenant),
        Rpc::MaskGetMaskKey => plain(ServeAsAgent),

        Rpc::MigrationGetSchemaStatus | Rpc::MigrationGetRollout | Rpc::MigrationListRollouts => {
            plain(ReadTenant)
        }
        Rpc::MigrationMigrateTenant => (ChangeTenant, "tenant.migrate"),
        Rpc::MigrationPinTenant => (ChangeTenant, "tenant.pin"),
        Rpc::MigrationSetTenantChannel => (ChangeTenant, "tenant.set_channel"),
        Rpc::MigrationCheckDrift => (ChangeTenant, "schema.check_drift"),
        Rpc::MigrationStartRollout => (ChangeTenant, "rollout.start"),
        Rpc::MigrationManageRollout => (ChangeTenant, "rollout.pause"),
        // The caller's command can read every row, as an export does.
        Rpc::MigrationBuildTemplate => (ExportTenant, "rollout.build_template"),
        Rpc::MigrationExecRollout => (ExportTenant, "rollout.exec"),

        Rpc::ErasureEraseTenant => (DeleteTenant, "tenant.erase"),
        Rpc::ErasureGetErasure | Rpc::LoginListLogins => plain(ReadTenant),
        Rpc::LoginCreateReadOnlyLogin => plain(CreateReadOnlyLogin),
        Rpc::LoginCreateReadWriteLogin => plain(CreateReadWriteLogin),
        Rpc::LoginRevokeLogin => (ChangeTenant, "login.revoke"),
        Rpc::LoginReleaseLogin => plain(KnowSelf),
        Rpc::LoginSyncLogins => plain(ServeAsAgent),

        Rpc::IntegrityGetIntegrity => plain(ReadTenant),
        Rpc::IntegrityCheckIntegrity => (ChangeTenant, "integrity.check"),

        Rpc::UsageGetGroupUsage => plain(ReadGroup),
        Rpc::UsageListTenantLoad | Rpc::UsageGetActivity => plain(ReadTenant),
        // An error may quote rows, so every rule about reading them applies.
        Rpc::UsageReadErrors => plain(CreateReadOnlyLogin),
        Rpc::UsageCancelSession => (ChangeTenant, "session.cancel"),

        Rpc::AuditTailRecords | Rpc::AuditListShards | Rpc::AuditListAuditEvents => plain(ReadAudit),

        // It measures the fixed overhead of Resolve, so it is authorized in the same way.
        Rpc::BenchEmpty => plain(ResolveTenant),

        Rpc::AgentSession
        | Rpc::AgentRenew
        | Rpc::AgentSyncAuditLog
        | Rpc::AgentSyncReplication
        | Rpc::AgentGetAdmission
        | Rpc::AgentGetBackupStore
        | Rpc::AgentGetBackupKey
        | Rpc::AgentSyncStores
        | Rpc::AgentSyncStreams
        | Rpc::AgentSyncWalArchive
        | Rpc::AgentGetWalRepository
        | Rpc::IntegritySyncIntegrity
        | Rpc::UsageSyncUsage => plain(ServeAsAgent),

        Rpc::AgentJoin | Rpc::ClusterJoinNode | Rpc::AccessEnroll => plain(Join),
    }
}
