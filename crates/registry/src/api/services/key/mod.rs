//! KeyService: lists and changes the keys in the cluster's key ring. A changed ring is first staged, and takes effect
//! once every node has decrypted it. The node that receives a call contacts the key provider (a file, Vault or AWS
//! KMS) directly.

mod list;
mod stores;

use std::sync::Arc;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use reeve_convert as convert;
use reeve_convert::key::{provider_subject, recovery_subject};
use reeve_convert::{BadField, time};
use reeve_domain::backup::wal_archive;
use reeve_domain::cluster::keys::{self, Auth, KeysCommand, Kind, Provider, ProviderKind, Purpose, needs};
use reeve_domain::consequence::Consequence;
use reeve_domain::machine::request::Key;
use reeve_domain::{Command, Refusal, State};
use reeve_keys::{Edit, Error, KeyProvider, KeyRing, RecoveryKey};
use reeve_proto::error::{self, Reason};
use reeve_proto::v1;
use reeve_proto::v1::key_service_server::KeyService;
use tonic::{Request, Response, Status};

use crate::api::context::{HandlerContext, StateView};
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::parse;
use crate::api::request::read_level::ReadConsistency;
use crate::api::status;
use crate::controllers;
use crate::keys::saved;
use crate::policy::{self, Intent};

/// Ten years.
const EVERY_SECONDS_MAX: u64 = 3_650 * 86_400;

pub(crate) struct KeyHandler {
    pub ctx: HandlerContext,
}

/// The fields that all change requests share.
struct Common {
    key: Key,
    reason: String,
    validate_only: bool,
    consequence: Option<Consequence>,
}

#[tonic::async_trait]
impl KeyService for KeyHandler {
    async fn list_keys(
        &self,
        request: Request<v1::ListKeysRequest>,
    ) -> Result<Response<v1::ListKeysResponse>, Status> {
        let (call, _) = self.ctx.admit(request)?;
        let state = self.read(&call).await?;
        blocking(move || list::of(&state)).await.map(Response::new)
    }

    async fn export_key_ring(
        &self,
        request: Request<v1::ExportKeyRingRequest>,
    ) -> Result<Response<v1::ExportKeyRingResponse>, Status> {
        let (call, _) = self.ctx.admit(request)?;
        let state = self.read(&call).await?;
        policy::decide(&state, &call.caller, call.action(), None)?.check_read(&state, call.rpc)?;
        let current = needs::keys(&state).into_iter().rfind(|key| key.kind == Kind::Root);
        Ok(Response::new(v1::ExportKeyRingResponse {
            ring_json: state.keys.ring.as_deref().map(saved::json).unwrap_or_default(),
            root_key_id: current.map(|key| key.id).unwrap_or_default(),
        }))
    }

    async fn rotate_key(
        &self,
        request: Request<v1::RotateKeyRequest>,
    ) -> Result<Response<v1::RotateKeyResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let common = Common::new(self.ctx.key(&call, &wire)?, wire.reason, wire.validate_only)?;
        let kinds = [(wire.root, Kind::Root), (wire.wal, Kind::Wal), (wire.backups, Kind::Backup)];
        let edit = Edit {
            add: kinds.iter().filter(|(is_set, _)| *is_set).map(|(_, kind)| *kind).collect(),
            ..Edit::default()
        };
        if edit.add.is_empty() {
            return Err(error::field("root", "is required unless wal or backups is set"));
        }
        let state = self.read(&call).await?;
        let consequence = wal_archive::gap_at_new_archives(&state).filter(|_| wire.wal);
        let common = Common { consequence, ..common };
        let generation = self.stage(&call, common, &state, Purpose::Rotate, edit).await?;
        Ok(Response::new(v1::RotateKeyResponse { generation }))
    }

    async fn retire_key(
        &self,
        request: Request<v1::RetireKeyRequest>,
    ) -> Result<Response<v1::RetireKeyResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let common = Common::new(self.ctx.key(&call, &wire)?, wire.reason, wire.validate_only)?;
        let id = wire.key_id.trim().to_ascii_lowercase();
        let state = self.read(&call).await?;
        let generation = if state.keys.retired.contains_key(&id) {
            state.keys.ring.as_ref().map_or(0, |ring| ring.generation)
        } else if needs::keys(&state).iter().any(|key| key.id == id) {
            let edit = Edit { retire: Some(id), ..Edit::default() };
            self.stage(&call, common, &state, Purpose::Retire, edit).await?
        } else {
            return Err(error::field("key_id", "names no key; `reeve key ls` lists them"));
        };
        Ok(Response::new(v1::RetireKeyResponse { generation }))
    }

    async fn set_key_provider(
        &self,
        request: Request<v1::SetKeyProviderRequest>,
    ) -> Result<Response<v1::SetKeyProviderResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let common = Common::new(self.ctx.key(&call, &wire)?, wire.reason, wire.validate_only)?;
        let subject = wire.provider.as_ref().map(provider_subject).unwrap_or_default();
        // Add a new root key too, because the former provider can still decrypt old copies of the ring.
        let edit =
            Edit { add: vec![Kind::Root], provider: Some(provider(wire.provider)?), ..Edit::default() };
        let state = self.read(&call).await?;
        self.check_proof(&state, &subject, &wire.proof)?;
        let generation = self.stage(&call, common, &state, Purpose::Provider, edit).await?;
        Ok(Response::new(v1::SetKeyProviderResponse { generation }))
    }

    async fn set_recovery_key(
        &self,
        request: Request<v1::SetRecoveryKeyRequest>,
    ) -> Result<Response<v1::SetRecoveryKeyResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let common = Common::new(self.ctx.key(&call, &wire)?, wire.reason, wire.validate_only)?;
        let public = <[u8; 32]>::try_from(wire.public_key).ok().filter(RecoveryKey::is_usable);
        let public =
            public.ok_or_else(|| error::field("public_key", "must be an X25519 public key of 32 bytes"))?;
        let state = self.read(&call).await?;
        self.check_proof(&state, &recovery_subject(&public), &wire.proof)?;
        let former = state.keys.ring.as_ref().and_then(|ring| ring.recovery.as_ref());
        if let Some(former) = former.filter(|_| !wire.replace) {
            return Err(convert::refusal(&Refusal::Keys(format!(
                "the cluster already has the recovery key {}; add --replace to replace it, \
                 after which the old key cannot decrypt new backups",
                former.id
            ))));
        }
        let edit = Edit {
            add: former.map(|_| Kind::Root).into_iter().collect(),
            recovery: Some(public),
            ..Edit::default()
        };
        let generation = self.stage(&call, common, &state, Purpose::Recovery, edit).await?;
        Ok(Response::new(v1::SetRecoveryKeyResponse { generation }))
    }

    async fn set_key_schedule(
        &self,
        request: Request<v1::SetKeyScheduleRequest>,
    ) -> Result<Response<v1::SetKeyScheduleResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let common = Common::new(self.ctx.key(&call, &wire)?, wire.reason, wire.validate_only)?;
        let seconds = match &wire.rotate_every {
            None => 0,
            Some(every) => time::length(every)
                .map(|every| every.as_secs())
                .filter(|seconds| (keys::EVERY_MS_MIN / 1_000..=EVERY_SECONDS_MAX).contains(seconds))
                .ok_or_else(|| error::field("rotate_every", "must be between one minute and ten years"))?,
        };
        let every_ms = seconds * 1_000;
        self.propose(&call, common, KeysCommand::SetSchedule { every_ms }).await?;
        Ok(Response::new(v1::SetKeyScheduleResponse {}))
    }

    async fn cancel_key_change(
        &self,
        request: Request<v1::CancelKeyChangeRequest>,
    ) -> Result<Response<v1::CancelKeyChangeResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let common = Common::new(self.ctx.key(&call, &wire)?, wire.reason, wire.validate_only)?;
        self.propose(&call, common, KeysCommand::Cancel).await?;
        Ok(Response::new(v1::CancelKeyChangeResponse {}))
    }

    async fn sync_store_keys(
        &self,
        request: Request<v1::SyncStoreKeysRequest>,
    ) -> Result<Response<v1::SyncStoreKeysResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        stores::sync(&self.ctx, &call, wire).await.map(Response::new)
    }

    async fn rewrap_backup_keys(
        &self,
        request: Request<v1::RewrapBackupKeysRequest>,
    ) -> Result<Response<v1::RewrapBackupKeysResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        stores::rewrap(&self.ctx, &call, wire).await.map(Response::new)
    }
}

impl Common {
    fn new(key: Key, reason: String, validate_only: bool) -> Result<Common, BadField> {
        Ok(Common { key, reason: parse::reason(reason)?, validate_only, consequence: None })
    }
}

impl KeyHandler {
    async fn read(&self, call: &AdmittedCall) -> Result<StateView, Status> {
        let state = self.ctx.read(call, ReadConsistency::Linearizable).await?.state;
        policy::authorize_role(&state, &call.caller, call.action())?;
        Ok(state)
    }

    /// Checks the caller's proof that it holds the root key. This proof is required for setting the key provider or
    /// the recovery key, because either change can give the caller access to every backup.
    fn check_proof(&self, state: &State, subject: &str, proof: &[u8]) -> Result<(), Status> {
        let expected = current_ring(&self.ctx, state)?.proof(subject);
        let why = "was not made with the current root key; if the keys changed a moment ago, try again";
        verify_slices_are_equal(&expected, proof).map_err(|_| error::field("proof", why))
    }

    /// Builds the next key ring from `edit`, and proposes to stage it. Returns the generation of the staged ring.
    async fn stage(
        &self,
        call: &AdmittedCall,
        common: Common,
        state: &State,
        purpose: Purpose,
        edit: Edit,
    ) -> Result<u64, Status> {
        policy::decide(state, &call.caller, call.action(), None)?;
        let own = current_ring(&self.ctx, state)?;
        let (generation, now) = (state.keys.generation + 1, controllers::now(state));
        let ring = blocking(move || own.next(generation, now, edit)).await?;
        let ring = Arc::new(ring.map_err(|error| match error {
            Error::Provider { .. } | Error::Locked(_) => convert::refusal(&Refusal::Keys(format!(
                "node {}: {error}; correct that and try again",
                self.ctx.node.node_id
            ))),
            error => status::internal("making a key ring", &error),
        })?);
        let state = self.propose(call, common, KeysCommand::Stage { purpose, ring }).await?;
        // If this call is a retry, it staged no new ring, so there may be no ring with the number `generation`. In
        // that case, return the State's latest generation.
        Ok(generation.min(state.keys.generation))
    }

    async fn propose(
        &self,
        call: &AdmittedCall,
        common: Common,
        command: KeysCommand,
    ) -> Result<StateView, Status> {
        let permit = policy::decide(&self.ctx.state(), &call.caller, call.action(), None)?;
        let intent = Intent::new(Command::Keys(command)).once(common.key).because(common.reason);
        let intent = intent.with_consequences(common.consequence);
        let outcome = self.ctx.propose_or_dry_run(call, permit, intent, common.validate_only);
        Ok(outcome.await?.state)
    }
}

/// Returns this node's key ring, or an error if it is not the current ring in `state`.
fn current_ring(ctx: &HandlerContext, state: &State) -> Result<Arc<KeyRing>, Status> {
    let own = ctx.node.authority.ring();
    match own.ring() == state.keys.ring && !own.kid().is_empty() {
        true => Ok(own),
        false => Err(status::behind("this node does not use the current key ring yet; try again")),
    }
}

/// Runs `work` on a blocking thread. Use it for work that reads the whole State or may call the key provider.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| status::internal("working with keys", &error))
}

/// Runs `work` on `object`, a tenant's encrypted key from a backup store. Returns `Ok(None)` if the object is damaged
/// or belongs to another cluster. Returns an error only for a failure that a retry may fix.
pub(super) fn with_object<T>(
    first_id: &str,
    object: &[u8],
    work: impl FnOnce() -> Result<T, Error>,
) -> Result<Option<T>, String> {
    // Check that the object belongs to this cluster, which is identified by the id of its first key. Two clusters may
    // share a key provider, and that provider would decrypt the objects of both clusters.
    if reeve_keys::tenant_key::ring_of(object).is_some_and(|ring| ring.first != first_id) {
        return Ok(None);
    }
    match work() {
        Ok(done) => Ok(Some(done)),
        Err(error @ (Error::Provider { .. } | Error::Locked(_))) => Err(error.to_string()),
        Err(_) => Ok(None),
    }
}

fn denied() -> Status {
    let message = "this agent is not assigned to write this key ring to the store; \
                   request the current orders again";
    error::status(Reason::PermissionDenied, message, &[])
}

fn provider(wire: Option<v1::KeyProviderSettings>) -> Result<Provider, BadField> {
    let wire = wire.ok_or_else(|| BadField::new("provider", "is required"))?;
    let provider = Provider {
        kind: match wire.kind.as_str() {
            "file" => ProviderKind::File,
            "vault" => ProviderKind::Vault,
            "aws-kms" => ProviderKind::AwsKms,
            _ => return Err(BadField::new("provider.kind", "must be file, vault or aws-kms")),
        },
        auth: match wire.auth.as_str() {
            "" | "token" => Auth::Token,
            "approle" => Auth::Approle,
            "kubernetes" => Auth::Kubernetes,
            "instance-role" => Auth::InstanceRole,
            _ => {
                return Err(BadField::new(
                    "provider.auth",
                    "must be token, approle, kubernetes or instance-role",
                ));
            }
        },
        key: wire.key,
        secret_file: wire.secret_file,
        address: wire.address,
        ca_pem: if wire.ca_file.is_empty() { wire.ca_pem.clone() } else { wire.ca_file.clone() },
        namespace: wire.namespace,
        mount: wire.mount,
        auth_mount: wire.auth_mount,
        role: wire.role,
        region: wire.region,
        access_key_file: wire.access_key_file,
    };
    if wire.ca_file.is_empty() && provider.ca_file().is_some() {
        return Err(BadField::new("provider.ca_pem", "must be PEM text; a path belongs in ca_file"));
    }
    if !wire.ca_file.is_empty() && (provider.ca_file().is_none() || !wire.ca_pem.is_empty()) {
        return Err(BadField::new(
            "provider.ca_file",
            "must be an absolute path, and cannot be combined with ca_pem",
        ));
    }
    reeve_keys::provider::validate(&provider)
        .map_err(|(field, why)| BadField::new(format!("provider.{field}"), why))?;
    Ok(provider)
}
