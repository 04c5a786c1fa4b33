//! Lists what a command does to which tenants, in the terms of policies.
//!
//! A bulk command is checked for each tenant that it touches, and also as the single-tenant action that it amounts to.
//! The matches are exhaustive, so a new command fails the build until its effects are stated here.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::access_policy::{Order, Resource, approval};
use reeve_domain::cdc;
use reeve_domain::migration::rollout::{self, Rollout};
use reeve_domain::migration::{self, drift, names, versions};
use reeve_domain::policy::Role;
use reeve_domain::relocation::evacuation::{self, Plan};
use reeve_domain::replication::commands::Action as Replication;
use reeve_domain::tenant::{Create, Update};
use reeve_domain::values::Name;
use reeve_domain::{Command, State, TenantId, backup, encryption, identity, usage};
use reeve_proto::Rpc;

use super::data_loss::{self, Losses};
use super::{action_groups, policy_action};

const ACCEPT_DATA_LOSS: &str = "group.accept_data_loss";
const DROP_DATA: &str = "tenant.drop_data";
const MIGRATE_BACK: &str = "tenant.migrate_back";
const SHORTEN_WINDOW: &str = "store.shorten_window";

/// Further actions of calls that make several kinds of change.
pub(super) const VARIANTS: &[(&str, Rpc)] = &[
    ("tenant.set_labels", Rpc::TenantUpdateTenant),
    ("tenant.set_limits", Rpc::TenantUpdateTenant),
    ("tenant.import", Rpc::TenantCreateTenant),
    ("tenant.unhold", Rpc::BackupSetLegalHold),
    ("group.switchover", Rpc::GroupManageReplication),
    ("group.failover", Rpc::GroupManageReplication),
    ("group.remove_member", Rpc::GroupManageReplication),
    ("group.reinit", Rpc::GroupManageReplication),
    ("rollout.resume", Rpc::MigrationManageRollout),
    ("schema.try", Rpc::SchemaPushSchema),
    ("rollout.abort", Rpc::MigrationManageRollout),
    ("rollout.rollback", Rpc::MigrationManageRollout),
    (ACCEPT_DATA_LOSS, Rpc::GroupManageReplication),
    (DROP_DATA, Rpc::MigrationMigrateTenant),
    (MIGRATE_BACK, Rpc::MigrationMigrateTenant),
    (SHORTEN_WINDOW, Rpc::BackupAddStore),
    ("approval.reject", Rpc::PolicyDecideApproval),
];

/// What must be allowed before a command is proposed.
#[derive(Debug, Default)]
pub(super) struct Effects {
    /// The command's own action.
    pub action: &'static str,
    /// Other actions that it amounts to, on the same resources.
    pub implied: Vec<&'static str>,
    /// The existing tenants that it touches.
    pub tenants: Vec<TenantId>,
    /// Whether the response names those tenants, so that the caller must be able to see them.
    pub shows_tenants: bool,
    /// Further resources, each with its action.
    pub others: Vec<(&'static str, Resource)>,
    /// Tenants before and after a change of their attributes.
    pub changes: Vec<(Resource, Resource)>,
    /// Tenants and the copies that get their data.
    pub copies: Vec<(Resource, Resource)>,
    /// The files that drop data, among those that it runs.
    pub losses: Losses,
    /// The channel whose files it runs.
    pub channel: Option<Name>,
}

/// `tenant` is the one that the caller's permit names.
pub(super) fn of(state: &State, rpc: Rpc, command: &Command, tenant: Option<&TenantId>) -> Effects {
    let mut effects = Effects {
        action: policy_action(rpc),
        tenants: tenant.into_iter().cloned().collect(),
        shows_tenants: tenant.is_some(),
        ..Effects::default()
    };
    match command {
        Command::CreateTenant(order) => effects.create(order),
        Command::UpdateTenant(order) => effects.update(state, order),
        Command::Usage(usage::Order::SetLimits(order)) => {
            effects.implied.push("tenant.set_limits");
            effects.update(state, &order.update);
        }
        Command::CancelOperation(order) => effects.operation(state, &order.operation),
        Command::RetryOperation(order) => effects.operation(state, &order.operation),
        Command::FenceGroup { group }
        | Command::UnfenceGroup { group }
        | Command::RestartGroup { group }
        | Command::CordonGroup { group, .. } => effects.group(state, group),
        Command::UpdateGroupConfig(order) => effects.group(state, &order.group),
        Command::SetGroupPolicy(order) => effects.group(state, &order.group),
        Command::SetOfflineLimit(order) => effects.group(state, &order.group),
        Command::ManageReplication(order) => {
            effects.action = match order.action {
                Replication::Switchover { .. } => "group.switchover",
                Replication::Failover { .. } => "group.failover",
                Replication::RemoveMember(_) => "group.remove_member",
                Replication::Reinit(_) => "group.reinit",
                Replication::Pause { .. }
                | Replication::Resume
                | Replication::SetDurability(_)
                | Replication::ForceDurability(_)
                | Replication::SetLease { .. }
                | Replication::DismissWal { .. } => effects.action,
            };
            if order.accepts_data_loss() {
                effects.implied.push(ACCEPT_DATA_LOSS);
            }
            effects.group(state, &order.group);
        }
        Command::PushSchema(order) => {
            effects.tenants = on_channel(state, &order.channel);
            effects.drop_data(data_loss::of_push(state, order));
        }
        Command::MintToken(order) if order.role == Role::Agent => {
            // A standby receives every database of its group.
            let tenants = placed(state, order.group.as_ref().unwrap_or(&order.name));
            effects.hand_over(state, "tenant.export", &tenants);
        }
        Command::MintToken(order) => effects.credential(state, order.role, &order.tenants),
        Command::Identity(identity::Command::CreateEnrollmentToken(order)) => {
            effects.credential(state, order.role, &order.tenants);
        }
        Command::Identity(identity::Command::CreateToken(order)) => {
            effects.credential(state, order.role, &order.tenants);
        }
        Command::Encryption(encryption::Order::Require { subject, .. }) => {
            effects.tenants = match subject {
                encryption::Subject::Tenant(id) => vec![id.clone()],
                encryption::Subject::Region(region) => {
                    let groups = state.groups.values().filter(|group| group.region == *region);
                    groups.flat_map(|group| placed(state, &group.name)).collect()
                }
            };
        }
        Command::Encryption(encryption::Order::Attest { member, .. }) => {
            if let Some(group) = state.group_of_agent(member) {
                effects.group(state, &group.name);
            }
        }
        Command::Cdc(order) => effects.stream(state, order),
        Command::Webhook(reeve_domain::webhook::Order::Update(update)) if update.changes_subscription() => {
            effects.others.push((effects.action, Resource::default()));
            effects.others.push(("webhook.create", Resource::default()));
        }
        Command::Backup(order) => effects.backup(state, order),
        Command::Migration(order) => effects.migration(state, order),
        Command::Policy(Order::Decide(order)) => {
            if !order.approve {
                effects.action = "approval.reject";
            }
            let (action, known) = (effects.action, approval::get(state, &order.id));
            let resources = known.into_iter().flat_map(|known| &known.request.resources);
            effects
                .others
                .extend(resources.map(|resource| (action, resource.clone())));
        }
        // These do only what their action says, to the permit's tenant or to the fleet.
        Command::AcknowledgeAlert(_)
        | Command::AcknowledgeCredential(_)
        | Command::AdvanceReplication(_)
        | Command::AuditStore(_)
        | Command::BeginOperation(_)
        | Command::Ca(_)
        | Command::Checkpoint(_)
        | Command::ConfirmAdmission(_)
        | Command::CreateRegion(_)
        | Command::DeleteTenant(_)
        | Command::Found(_)
        | Command::Identity(_)
        | Command::Keys(_)
        | Command::Login(_)
        | Command::NoteTold(_)
        | Command::Policy(_)
        | Command::RaiseVersion(_)
        | Command::ReadCredential(_)
        | Command::RedeemToken(_)
        | Command::RemoveNode { .. }
        | Command::ReportAlerts(_)
        | Command::ReportDamage(_)
        | Command::ReportFindings(_)
        | Command::ReportMember(_)
        | Command::ReportReadiness(_)
        | Command::ReportSilence(_)
        | Command::ReportStep(_)
        | Command::ResumeTenant { .. }
        | Command::RevokePrincipal { .. }
        | Command::RotateCredential(_)
        | Command::ScanTenant(_)
        | Command::SetAllowlist(_)
        | Command::SetOperationLimits(_)
        | Command::SuspendTenant { .. }
        | Command::TestAlert(_)
        | Command::TimeoutStep(_)
        | Command::UploadSchemaChunks(_)
        | Command::Usage(_)
        | Command::Webhook(_)
        | Command::Witness(_) => {}
        #[cfg(feature = "mutants")]
        Command::Rehearse(_) => {}
    }
    if effects.tenants.is_empty() && effects.others.is_empty() {
        effects.others.push((effects.action, Resource::default()));
    }
    effects
}

impl Effects {
    /// The actions in `destroy` that it amounts to, in addition to its own.
    pub fn destructive(&self) -> BTreeSet<&'static str> {
        let others = self.others.iter().map(|(action, _)| action);
        let mut all: BTreeSet<&str> = self.implied.iter().chain(others).copied().collect();
        all.retain(|action| *action != self.action && action_groups::is_destructive(action));
        all
    }

    /// A new tenant may be placed in any of its regions.
    fn create(&mut self, order: &Create) {
        for region in &order.regions {
            let new = Resource {
                slug: order.slug.to_string(),
                region: region.to_string(),
                labels: order.labels.clone(),
            };
            if self.action != "tenant.create" {
                self.others.push((self.action, new.clone()));
            }
            self.others.push(("tenant.create", new));
        }
    }

    fn update(&mut self, state: &State, order: &Update) {
        let Some(labels) = &order.labels else {
            return;
        };
        let before = Resource::of_id(state, &order.tenant);
        if *labels != before.labels {
            let after = Resource {
                labels: labels.clone(),
                ..before.clone()
            };
            self.implied.push("tenant.set_labels");
            self.changes.push((before, after));
        }
    }

    fn operation(&mut self, state: &State, id: &reeve_domain::OperationId) {
        self.tenants
            .extend(state.operations.get(id).map(|known| known.tenant.clone()));
        self.shows_tenants = true;
    }

    /// A group without tenants counts as the fleet, in the group's region.
    fn group(&mut self, state: &State, name: &Name) {
        self.tenants = placed(state, name);
        if let Some(group) = state.groups.get(name).filter(|_| self.tenants.is_empty()) {
            let empty = Resource {
                region: group.region.to_string(),
                ..Resource::default()
            };
            self.others.push((self.action, empty));
        }
    }

    /// Whoever creates a service's credential can read the passwords in its scope.
    fn credential(&mut self, state: &State, role: Role, scope: &BTreeSet<TenantId>) {
        if role == Role::Service {
            let is_in_scope = |id: &&TenantId| scope.is_empty() || scope.contains(*id);
            let tenants: Vec<TenantId> = state.tenants.keys().filter(is_in_scope).cloned().collect();
            self.hand_over(state, "credential.read", &tenants);
        }
    }

    fn hand_over(&mut self, state: &State, action: &'static str, tenants: &[TenantId]) {
        self.others.push((self.action, Resource::default()));
        self.others
            .extend(tenants.iter().map(|id| (action, Resource::of_id(state, id))));
    }

    fn stream(&mut self, state: &State, order: &cdc::Order) {
        match order {
            cdc::Order::Create(spec) => {
                let tenants = cdc::command::tenants_of(state, &spec.source);
                self.tenants = tenants.iter().map(|tenant| tenant.id.clone()).collect();
                self.export_to_sink(&spec.source, &["tenant.export"]);
            }
            cdc::Order::Edit(order) => {
                let streams = state.cdc.named(&order.spec.id);
                self.tenants = streams.map(|stream| stream.tenant.clone()).collect();
                self.tenants.sort();
                self.export_to_sink(&order.spec.source, &["cdc.create", "tenant.export"]);
            }
            cdc::Order::Manage(order) => {
                let streams = state.cdc.named(&order.stream);
                self.tenants = streams.map(|stream| stream.tenant.clone()).collect();
            }
            cdc::Order::Report(_) | cdc::Order::Expire => {}
        }
        self.shows_tenants = true;
    }

    fn export_to_sink(&mut self, source: &cdc::Source, implied: &[&'static str]) {
        self.implied.extend(implied);
        if source.channel().is_some() {
            // It stands for the channel's later tenants.
            let actions = [self.action].into_iter().chain(implied.iter().copied());
            self.others
                .extend(actions.map(|action| (action, Resource::default())));
        }
    }

    /// The tenants go to a group, or else a region.
    fn relocate(&mut self, state: &State, action: &'static str, to: Option<&Name>) {
        let Some(to) = to else {
            return;
        };
        let region = state.groups.get(to).map_or(to, |group| &group.region);
        for id in &self.tenants {
            let before = Resource::of_id(state, id);
            if before.region != region.as_str() {
                let after = Resource {
                    region: region.to_string(),
                    ..before.clone()
                };
                self.others.push((action, after.clone()));
                self.changes.push((before, after));
            }
        }
    }

    /// A new tenant gets the data and the labels of `original`.
    fn copy(&mut self, state: &State, original: &TenantId, slug: Option<&str>) {
        let before = Resource::of_id(state, original);
        let deleted = backup::deleted::get(state, original).map(|gone| &gone.profile.regions);
        let regions = state
            .tenants
            .get(original)
            .map(|tenant| &tenant.regions)
            .or(deleted);
        for region in regions.into_iter().flatten() {
            let new = Resource {
                slug: slug.unwrap_or(&before.slug).to_owned(),
                region: region.to_string(),
                labels: before.labels.clone(),
            };
            self.others.push(("tenant.create", new.clone()));
            self.copies.push((before.clone(), new));
        }
        self.tenants = vec![original.clone()];
        self.shows_tenants = true;
    }

    fn backup(&mut self, state: &State, order: &backup::Command) {
        use backup::Command::*;
        match order {
            RemoveStore(order) => {
                self.others.push((self.action, Resource::default()));
                self.tenants = stored_with(state, &order.name).into_iter().collect();
            }
            AddStore(order) | CheckStore(order) => {
                // The window ends too if a store that does not work takes the place of the region's.
                let takes_over = order.copy_of.is_none() && !state.backup_stores.contains_key(&order.name);
                let replaced = backup::store::current(state, &order.region).filter(|_| takes_over);
                if let Some(store) = backup::store::shortened_by(state, order).or(replaced) {
                    self.hand_over(
                        state,
                        SHORTEN_WINDOW,
                        &Vec::from_iter(stored_with(state, &store.name)),
                    );
                    self.others.push((SHORTEN_WINDOW, Resource::default()));
                }
            }
            SetHold(order) if !order.hold => self.action = "tenant.unhold",
            UpdatePolicy(order) if order.tenant.is_none() => {
                self.others.push((self.action, Resource::default()));
                self.tenants = state.tenants.keys().cloned().collect();
            }
            Clone(order) => self.copy(state, &order.original, Some(order.slug.as_str())),
            MakeCopy(order) => {
                let masks_nothing = order
                    .mask
                    .as_ref()
                    .is_some_and(|mask| mask.rules.keep_everything());
                self.implied.extend(masks_nothing.then_some("tenant.clone"));
                self.copy(state, &order.clone.original, Some(order.clone.slug.as_str()));
            }
            ExportMasked(order) if order.mask.rules.keep_everything() => self.implied.push("tenant.export"),
            SetCopyExpiry(order) if order.lifetime_ms.is_some() => self.implied.push("tenant.delete"),
            Undelete(order) => self.copy(state, &order.tenant, None),
            Import(order) => {
                self.action = "tenant.import";
                self.create(&order.create);
            }
            Move(order) => self.relocate(state, "tenant.move", order.to.as_ref()),
            MoveBack(order) => {
                let kept = state
                    .backups
                    .get(&order.tenant)
                    .into_iter()
                    .flat_map(|catalog| &catalog.kept);
                for copy in kept {
                    self.relocate(state, "tenant.move", Some(&copy.group));
                }
            }
            Recover(order) => self.relocate(state, "tenant.recover", Some(&order.to)),
            Evacuate(order) => {
                let (action, to) = match &order.plan {
                    Plan::Drain { to } => ("tenant.move", to.as_ref()),
                    Plan::Upgrade(upgrade) => ("tenant.move", Some(&upgrade.to)),
                    Plan::Recover(recovery) => ("tenant.recover", Some(&recovery.to)),
                };
                self.group(state, &order.group);
                // A recovery may restore the whole server, whichever tenants it names.
                if !order.tenants.is_empty() && !matches!(order.plan, Plan::Recover(_)) {
                    self.tenants = order.tenants.clone();
                }
                self.implied.push(action);
                self.shows_tenants = true;
                self.relocate(state, action, to);
            }
            CancelEvacuation(order) => {
                let entries = evacuation::get(state, &order.group)
                    .into_iter()
                    .flat_map(|known| &known.tenants);
                self.tenants = entries.map(|entry| entry.tenant.clone()).collect();
                self.shows_tenants = true;
            }
            AdvanceEvacuation(_) | Create(_) | Discard(_) | DraftMaskRules(_) | Erase(_) | Expire(_)
            | ExpireCopy(_) | Export(_) | ExportMasked(_) | GiveUp(_) | Remove(_) | ReportStoreCheck(_)
            | ReportStoreCopy(_) | ReportWalArchive(_) | Restore(_) | SetCopyExpiry(_) | SetHold(_)
            | UndoRestore(_) | UpdatePolicy(_) | Verify(_) => {}
        }
    }

    fn migration(&mut self, state: &State, order: &migration::Order) {
        use migration::Order::*;
        match order {
            RequestDriftChecks(drift::Request::Channel(channel)) => self.tenants = on_channel(state, channel),
            Migrate(order) => {
                if let Ok(tenant) = state.tenant(&order.tenant)
                    && let Ok(target) = order.target(state, tenant)
                {
                    self.implied
                        .extend((target < tenant.schema.applied).then_some(MIGRATE_BACK));
                    self.drop_data(data_loss::of_tenant(state, tenant, target));
                    self.channel = Some(tenant.schema.channel.clone());
                }
            }
            ChangeChannel(order) => {
                self.channel = Some(order.channel.clone());
                if let Some(channel) = state.schemas.get(&order.channel) {
                    self.drop_data(data_loss::of_channel(state, channel, [], true));
                }
            }
            StartRollout(order) => {
                self.start_rollout(state, order);
                let name = &order.channel;
                self.channel = Some(name.clone());
                let named = state
                    .schemas
                    .get(name)
                    .filter(|_| !order.version.is_empty())
                    .and_then(|channel| names::resolve(state, name, channel, &order.version).ok());
                self.migrate_forward(state, named.unwrap_or_else(|| versions::newest(state, name)));
            }
            ExecRollout(order) => {
                self.start_rollout(state, &order.start);
                self.implied.push("tenant.export");
            }
            ManageRollout(order) => {
                let (action, migrates) = match order.action {
                    rollout::Action::Pause => (self.action, false),
                    rollout::Action::Abort => ("rollout.abort", false),
                    rollout::Action::Resume { .. } => ("rollout.resume", true),
                    rollout::Action::Rollback => ("rollout.rollback", true),
                };
                self.action = action;
                self.implied.extend(migrates.then_some("tenant.migrate"));
                self.shows_tenants = true;
                let Ok(found) = rollout::find(state, &order.rollout) else {
                    return;
                };
                self.tenants = rollout_tenants(state, found);
                self.channel = migrates.then(|| found.channel.clone());
                if order.action == rollout::Action::Rollback || (migrates && found.is_rolling_back) {
                    self.implied.push(MIGRATE_BACK);
                } else if migrates {
                    self.migrate_forward(state, found.to);
                }
            }
            // A trial changes no tenant, and must not use up the approval of the change that follows it.
            TryPush(order) => {
                self.action = "schema.try";
                self.tenants = on_channel(state, &order.push.channel);
            }
            TryImport(order) => {
                self.action = "schema.try";
                self.create(&order.create);
                self.others.retain(|(action, _)| *action == "schema.try");
            }
            DeleteChannel(_)
            | Pin(_)
            | RequestDriftChecks(_)
            | StartDriftCheck(_)
            | AdvanceRollout(_)
            | BuildTemplate(_) => {}
        }
    }

    fn drop_data(&mut self, losses: Losses) {
        self.implied.extend((!losses.is_empty()).then_some(DROP_DATA));
        self.losses = losses;
    }

    /// Only the tenants that have yet to run a file lose data by it. Pinned ones count, since a pin can be lifted.
    fn migrate_forward(&mut self, state: &State, target: u32) {
        let mut known = BTreeMap::new();
        for tenant in self.tenants.iter().filter_map(|id| state.tenants.get(id)) {
            let later = state
                .migrations
                .tenants
                .get(&tenant.id)
                .map(|schema| &schema.later);
            let position = (
                tenant.schema.applied,
                later,
                versions::lacks_repeatables(state, tenant),
            );
            if !known
                .entry(position)
                .or_insert_with(|| data_loss::of_tenant(state, tenant, target))
                .is_empty()
            {
                self.others.push((DROP_DATA, Resource::of(state, tenant)));
            }
        }
        self.losses = known.into_values().flatten().collect();
    }

    /// `rollout exec` may resume the open rollout instead.
    fn start_rollout(&mut self, state: &State, order: &rollout::Start) {
        let mut tenants: BTreeSet<TenantId> = selected(state, &order.channel, &order.selection).collect();
        let open = rollout::open(state, &order.channel);
        tenants.extend(open.into_iter().flat_map(|open| rollout_tenants(state, open)));
        self.tenants = tenants.into_iter().collect();
        self.implied.push("tenant.migrate");
        self.shows_tenants = true;
    }
}

/// The tenants that a rollout has touched or may touch.
pub fn rollout_tenants(state: &State, rollout: &Rollout) -> Vec<TenantId> {
    let mut tenants: BTreeSet<TenantId> = selected(state, &rollout.channel, &rollout.selection).collect();
    tenants.extend(rollout.members.keys().chain(rollout.failures.keys()).cloned());
    tenants.into_iter().collect()
}

fn selected<'a>(
    state: &'a State,
    channel: &'a Name,
    selection: &'a rollout::Selection,
) -> impl Iterator<Item = TenantId> {
    let tenants = state
        .tenants
        .values()
        .filter(move |tenant| tenant.schema.channel == *channel);
    tenants
        .filter(move |tenant| selection.holds(state, tenant))
        .map(|tenant| tenant.id.clone())
}

/// The tenants, also deleted ones, whose backups or WAL a store may hold, as the original or as a copy.
fn stored_with(state: &State, store: &Name) -> BTreeSet<TenantId> {
    let holds = |name: &Name| {
        name == store || backup::store_copy::copy_of(state, name).is_some_and(|copy| copy.name == *store)
    };
    let backed_up = state
        .backups
        .iter()
        .filter(|(_, catalog)| catalog.backups.iter().any(|backup| holds(&backup.at.store)));
    let archived = state
        .wal_archives
        .iter()
        .filter(|(_, archives)| archives.iter().any(|archive| holds(&archive.at.store)));
    let next = state
        .tenants
        .values()
        .filter(|tenant| backup::store::for_tenant(state, tenant).is_some_and(|next| holds(&next.name)));
    backed_up
        .map(|(id, _)| id.clone())
        .chain(archived.flat_map(|(group, _)| placed(state, group)))
        .chain(next.map(|tenant| tenant.id.clone()))
        .collect()
}

fn on_channel(state: &State, channel: &Name) -> Vec<TenantId> {
    let tenants = state
        .tenants
        .values()
        .filter(|tenant| tenant.schema.channel == *channel);
    tenants.map(|tenant| tenant.id.clone()).collect()
}

fn placed(state: &State, group: &Name) -> Vec<TenantId> {
    state.placed.get(group).into_iter().flatten().cloned().collect()
}
