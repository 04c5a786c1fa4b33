//! Applies a log entry to State, deterministically. This is the only way in which State changes.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::access;
use crate::access_policy::{self, approval, last_resort};
use crate::alert;
use crate::audit::{self, Record, RecordFields, object};
use crate::command::{Answer, AuditOnly, BootstrapCluster, Command};
use crate::credential;
use crate::digest::{self, Hash};
use crate::entry::{Actor, Entry};
use crate::event::Event;
use crate::group;
use crate::health;
use crate::ids::{Revision, Stamp, TenantId};
use crate::isolation;
use crate::migration;
use crate::operation::{self, Kind, Limits, Operation};
use crate::policy::{Role, Scope};
use crate::refusal::Refusal;
use crate::replication;
use crate::request::SavedResult;
use crate::resolve::{self, Resolution};
use crate::schema;
use crate::state::{Change, ENDED_MAX, Node, State};
use crate::tenant;
use crate::version;

/// Operations that the audit log names of one change, besides its own.
const BESIDE_MAX: usize = 16;

/// What an entry did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Applied {
    /// The state's revision after it; unchanged when nothing happened.
    pub revision: Revision,
    pub outcome: Result<Answer, Refusal>,
    /// Shared by all who keep them: the archive, and the window that watchers read.
    pub events: Arc<[Event]>,
    pub record: Option<Arc<Record>>,
    /// Ended operations that left State for the archive.
    pub retired: Vec<Operation>,
}

/// Applies one committed entry. A refusal leaves the state as it was, but for the memory of having answered.
pub fn apply(state: &mut State, entry: &Entry) -> Applied {
    let at = entry.stamp.max(state.clock);
    state.clock = at;
    state.requests.sweep(at);

    if let Some(key) = &entry.request
        && let Some(recalled) = state.requests.recall(entry.actor.name(), key)
    {
        return match recalled {
            Ok(known) => answer(known.revision, known.outcome.clone().map_err(|refusal| *refusal)),
            Err(refusal) => answer(state.revision, Err(refusal)),
        };
    }
    if let Err(refusal) = check_still_authorized(state, entry) {
        return answer(state.revision, Err(refusal));
    }

    let watched = (!state.webhooks.is_empty()).then(|| state.clone());
    let applied = match carry_out(state, at, entry) {
        Ok((before, change, given)) if change.happened => {
            if let Some(earlier) = &watched {
                crate::webhook::detect::record(earlier, state, at);
            }
            commit(&before, state, at, entry, change, given)
        }
        Ok((_, _, given)) => answer(state.revision, Ok(given)),
        Err(refusal) => answer(state.revision, Err(refusal)),
    };
    // A queue that is full now is not full for a day.
    let passes = matches!(applied.outcome, Err(Refusal::QueueFull { .. }));
    if let Some(key) = entry.request.as_ref().filter(|_| !passes) {
        let remembered = SavedResult {
            hash: key.hash,
            outcome: applied.outcome.clone().map_err(Box::new),
            revision: applied.revision,
        };
        state.requests.remember(at, entry.actor.name(), key, remembered);
    }
    applied
}

/// What was true when policy said yes must still be true: rights and policy may have changed on the way.
fn check_still_authorized(state: &State, entry: &Entry) -> Result<(), Refusal> {
    if entry.request.is_some() {
        state.requests.check_capacity(entry.actor.name())?;
    }
    let founded = !state.cluster.id.is_empty();
    if founded {
        version::check(state, &entry.command)?;
        crate::keys::check(state, &entry.command)?;
    }
    match &entry.actor {
        Actor::Founder if founded => Err(Refusal::AlreadyExists("the cluster".to_owned())),
        Actor::Founder => Ok(()),
        _ if !founded => Err(Refusal::Unauthenticated(entry.actor.name().to_owned())),
        _ if entry.policy_rev != state.policy_rev && depends_on_policies(state, &entry.actor) => {
            Err(Refusal::PolicyChanged)
        }
        Actor::Pilot | Actor::Joiner => Ok(()),
        Actor::Principal(id) => match state.principals.get(id) {
            None => Err(Refusal::Unauthenticated(id.clone())),
            Some(p) if p.revoked || p.rev != entry.principal_rev => {
                Err(Refusal::PrincipalRevoked(id.clone()))
            }
            Some(_) => match &entry.seed.approval {
                Some(used) => approval::check_usable(state, id, used),
                None if approval::is_access_request(state, id, &entry.command) => Err(Refusal::Forbidden(
                    "your role gets a login only with an admin's approval".to_owned(),
                )),
                None => Ok(()),
            },
        },
    }
}

/// A new policy must not refuse the reports of agents or a failover. The first revision has no policies.
fn depends_on_policies(state: &State, actor: &Actor) -> bool {
    let role = state.principals.get(actor.name()).map(|known| known.role);
    state.policy_rev <= 1 || role.is_some_and(|role| !matches!(role, Role::Node | Role::Agent))
}

/// Changes the state, or leaves it as it was. What checks everything before it changes anything does so in place; for
/// all else a copy is changed and takes the state's place. A copy is cheap and its price comes after: whatever part of
/// it is touched must be copied then, and after an entry that went in place most of it has been already.
fn carry_out(state: &mut State, at: Stamp, entry: &Entry) -> Result<(Baseline, Change, Answer), Refusal> {
    if let Some(subject) = checks_first(&entry.command) {
        let before = Baseline::of(state, state, &subject);
        let (change, given) = dispatch(state, at, entry)?;
        debug_assert!(!change.happened || change == subject, "{change:?}");
        return Ok((before, change, given));
    }
    let mut next = state.clone();
    let (change, given) = dispatch(&mut next, at, entry)?;
    let before = Baseline::of(state, &next, &change);
    if change.happened {
        *state = next;
    }
    Ok((before, change, given))
}

/// What a command changes, of the frequent ones that touch nothing before they have checked all.
fn checks_first(command: &Command) -> Option<Change> {
    match command {
        Command::UpdateTenant(order) => Some(Change::tenant(&order.tenant)),
        _ => None,
    }
}

/// What a change is compared with afterwards.
struct Baseline {
    object: Hash,
    /// The tenants that the change may show in, as they resolved.
    resolved: Vec<(TenantId, Option<Resolution>)>,
    has_new_nodes: bool,
    /// Other operations may have changed with it: some waited for their turn, or one gave its tenant up to the next.
    touches_others: bool,
}

impl Baseline {
    fn of(state: &State, next: &State, change: &Change) -> Baseline {
        let mut touched: Vec<_> = change.tenant.iter().cloned().collect();
        let beside = change.group.iter().filter_map(|group| next.placed.get(group));
        touched.extend(beside.flatten().cloned());
        let resolved = touched.into_iter().map(|id| {
            let was = state.tenants.get(&id).map(|tenant| resolve::of(state, tenant));
            (id, was)
        });
        Baseline {
            object: object(state, change),
            resolved: resolved.collect(),
            has_new_nodes: state.nodes != next.nodes,
            touches_others: !state.queued.is_empty() || passes_on(state, next, change),
        }
    }
}

/// Whether another operation has the tenant now than had it before.
fn passes_on(state: &State, next: &State, change: &Change) -> bool {
    let Some(id) = &change.tenant else {
        return false;
    };
    let was = state.tenants.get(id).and_then(|tenant| tenant.operation.as_ref());
    let is = next.tenants.get(id).and_then(|tenant| tenant.operation.as_ref());
    was.is_some() && is.is_some() && was != is
}

/// The table of contents.
fn dispatch(state: &mut State, at: Stamp, entry: &Entry) -> Result<(Change, Answer), Refusal> {
    let actor = entry.actor.name();
    let plain = |change: Change| (change, Answer::Done);
    match entry.command.clone() {
        Command::Found(order) => found(state, at, order).map(plain),
        Command::CreateRegion(region) => {
            let name = region.name.clone();
            Ok((group::create_region(state, region)?, Answer::Region(name)))
        }
        Command::MintToken(order) => {
            let id = order.id.clone();
            let change = access::mint(state, at, order)?;
            crate::identity::note_invitation(state, &id, actor);
            Ok((change, Answer::Token(id)))
        }
        Command::Identity(command) => command.apply(state, at, actor),
        Command::RedeemToken(order) => {
            let is_recovery = last_resort::is_recovery(state, &order.id);
            let (change, redeemed) = access::redeem(state, at, order)?;
            if is_recovery {
                state.policies.recovered.insert(redeemed.principal.clone(), at);
            }
            Ok((change, Answer::Redeemed(Box::new(redeemed))))
        }
        Command::RevokePrincipal { principal } => {
            Ok((access::revoke(state, &principal)?, Answer::Principal(principal)))
        }
        Command::RemoveNode { node } => access::remove_node(state, node).map(plain),
        Command::CreateTenant(order) => {
            let answer = Answer::Operation {
                operation: order.operation.clone(),
                tenant: order.id.clone(),
            };
            Ok((tenant::create(state, at, actor, order)?, answer))
        }
        Command::UpdateTenant(order) => {
            let answer = Answer::Tenant(order.tenant.clone());
            Ok((tenant::update(state, at, order)?, answer))
        }
        Command::SuspendTenant { tenant, etag } => Ok((
            tenant::suspend(state, at, &tenant, &etag)?,
            Answer::Tenant(tenant),
        )),
        Command::ResumeTenant { tenant, etag } => {
            let change = tenant::resume(state, at, &tenant, &etag)?;
            group::opening::await_tenant(state, &tenant)?;
            Ok((change, Answer::Tenant(tenant)))
        }
        Command::DeleteTenant(order) => {
            let answer = Answer::Operation {
                operation: order.operation.clone(),
                tenant: order.tenant.clone(),
            };
            Ok((tenant::delete(state, at, actor, order)?, answer))
        }
        Command::ReportMember(order) => group::report(state, order).map(plain),
        Command::FenceGroup { group } => Ok((group::fence(state, &group)?, Answer::Group(group))),
        Command::UnfenceGroup { group } => Ok((group::unfence(state, &group)?, Answer::Group(group))),
        Command::ConfirmAdmission(order) => group::opening::confirm(state, at, order).map(plain),
        Command::UpdateGroupConfig(order) => {
            let answer = Answer::Group(order.group.clone());
            Ok((group::config::update(state, order)?, answer))
        }
        Command::RestartGroup { group } => {
            let change = group::config::restart(state, &group, actor, &entry.seed.reason)?;
            Ok((change, Answer::Group(group)))
        }
        Command::SetGroupPolicy(order) => {
            let answer = Answer::Group(order.group.clone());
            Ok((group::policy::set(state, order)?, answer))
        }
        Command::Cdc(order) => order.apply(state, at, actor).map(plain),
        Command::Ca(order) => crate::ca::apply(state, at, actor, order).map(plain),
        Command::Encryption(order) => crate::encryption::apply(state, at, actor, order).map(plain),
        Command::Checkpoint(order) => order.apply(state, at).map(plain),
        Command::CordonGroup { group, cordoned } => {
            Ok((group::cordon::set(state, &group, cordoned)?, Answer::Group(group)))
        }
        Command::SetOfflineLimit(order) => {
            let answer = Answer::Group(order.group.clone());
            Ok((group::offline::set(state, order)?, answer))
        }
        Command::AdvanceReplication(order) => group::failover::advance(state, at, order).map(plain),
        Command::ManageReplication(order) => {
            let answer = Answer::Group(order.group.clone());
            Ok((group::failover::manage(state, at, actor, order)?, answer))
        }
        Command::Webhook(order) => order.apply(state, at, actor).map(plain),
        Command::Backup(command) => command.apply(state, at, actor),
        Command::Migration(order) => migration::apply(state, at, actor, order),
        Command::Usage(order) => order.apply(state, at),
        Command::ReportDamage(order) => crate::integrity::apply(state, at, order).map(plain),
        Command::AuditStore(order) => Ok(plain(order.apply(state, at))),
        Command::Keys(order) => order.apply(state, at).map(plain),
        Command::Login(order) => order.apply(state, at, actor),
        Command::Policy(order) => order.apply(state, at, actor).map(plain),
        Command::ReportStep(report) => operation::report(state, at, report).map(plain),
        Command::TimeoutStep(order) => operation::timeout(state, at, order).map(plain),
        Command::CancelOperation(order) => operation::cancel(state, at, order).map(plain),
        Command::BeginOperation(order) => operation::begin_one(state, at, &order).map(plain),
        Command::SetOperationLimits(order) => operation::set_limits(state, at, &order).map(plain),
        Command::Witness(witness) => Ok(self::witness(state, witness)),
        Command::RaiseVersion(order) => version::raise(state, &order).map(plain),
        Command::RetryOperation(order) => operation::retry(state, at, order).map(plain),
        Command::ReportFindings(order) => isolation::report(state, at, order).map(plain),
        Command::ReportReadiness(order) => health::report(state, at, order).map(plain),
        Command::ReportAlerts(order) => alert::report(state, at, order).map(plain),
        Command::ReportSilence(order) => Ok(plain(group::silence::report(state, order))),
        Command::NoteTold(order) => alert::mark_delivered(state, order).map(plain),
        Command::AcknowledgeAlert(order) => {
            let answer = Answer::Alert(order.alert.clone());
            Ok((alert::acknowledge(state, at, actor, order)?, answer))
        }
        Command::TestAlert(order) => {
            let (change, id) = alert::test(state, at, order)?;
            Ok((change, Answer::Alert(id)))
        }
        Command::UploadSchemaChunks(order) => schema::upload(state, at, order).map(plain),
        Command::PushSchema(order) => {
            let (change, pushed) = schema::push(state, at, actor, &order)?;
            Ok((change, Answer::Schema(Box::new(pushed))))
        }
        Command::SetAllowlist(order) => {
            let answer = Answer::Operation {
                operation: order.operation.clone(),
                tenant: order.tenant.clone(),
            };
            Ok((operation::allow(state, at, actor, order)?, answer))
        }
        Command::RotateCredential(order) => {
            let tenant = order.tenant.clone();
            let opened = order.operation.clone();
            let change = operation::rotate(state, at, actor, order)?;
            // The one that was opened, or the one that was at work.
            let operation = change.operation.clone().unwrap_or(opened);
            Ok((change, Answer::Operation { operation, tenant }))
        }
        Command::ReadCredential(order) => {
            let change = credential::read(state, at, actor, &order)?;
            Ok((change, Answer::Tenant(order.tenant)))
        }
        Command::AcknowledgeCredential(order) => {
            let change = credential::acknowledge(state, actor, &order)?;
            Ok((change, Answer::Tenant(order.tenant)))
        }
        Command::ScanTenant(order) => {
            let answer = Answer::Operation {
                operation: order.operation.clone(),
                tenant: order.tenant.clone(),
            };
            Ok((operation::scan(state, at, actor, order)?, answer))
        }
        #[cfg(feature = "mutants")]
        Command::Rehearse(region) => {
            let name = region.name.clone();
            Ok((group::create_region(state, region)?, Answer::Region(name)))
        }
    }
}

fn found(state: &mut State, at: Stamp, order: BootstrapCluster) -> Result<Change, Refusal> {
    for region in order.regions {
        group::create_region(state, region)?;
    }
    state.cluster.name = order.cluster.to_string();
    state.cluster.id = order.cluster_id;
    state.cluster.version = order.version;
    state.cluster.root_ca_pem = order.root_ca_pem;
    state.cluster.issuing_chain_pem = order.issuing_chain_pem;
    state.cluster.issuing_key = Some(order.issuing_key);
    state.ca.root_key = order.root_ca_key;
    state.cluster.audit_key = Some(order.audit_key);
    state.policy_rev = 1;
    let node = Node {
        id: order.node,
        api: order.api_address,
        peer: order.peer_address,
        joined: at,
        successor: None,
    };
    state.next_node = order.node.next();
    let principal = format!("spiffe://{}/node/{}", state.cluster.name, order.node);
    state.nodes.insert(order.node, node);
    access::admit(state, at, &principal, Role::Node, Scope::Fleet);
    access::admit(state, at, &order.admin, Role::Admin, Scope::Fleet);
    Ok(Change::of("cluster".to_owned()))
}

fn witness(state: &mut State, witness: AuditOnly) -> (Change, Answer) {
    if let Some((principal, validity)) = witness.resource.strip_prefix("principal/").zip(witness.validity) {
        state.certificates.insert(principal.to_owned(), validity);
    }
    let mut change = Change::of(witness.resource);
    change.tenant = witness.tenant;
    let shard = shard_of(&change);
    let sequence = state.heads.get(shard.as_str()).map_or(0, |h| h.sequence) + 1;
    (change, Answer::Witnessed { shard, sequence })
}

/// Turns a change into its revision, its audit record and its events.
fn commit(
    before: &Baseline,
    state: &mut State,
    at: Stamp,
    entry: &Entry,
    change: Change,
    given: Answer,
) -> Applied {
    state.revision = state.revision.next();
    if let Some(used) = &entry.seed.approval {
        approval::spend(state, used);
    }
    let turned = turned(before, state, &change);
    let record = record(before, state, at, entry, &change, &turned);
    let retired = retire(state);
    let events = events(before, state, entry, &change, &turned);
    Applied {
        revision: state.revision,
        outcome: Ok(given),
        events: events.into(),
        record: Some(Arc::new(record)),
        retired,
    }
}

fn shard_of(change: &Change) -> String {
    change
        .tenant
        .as_ref()
        .map_or("fleet", TenantId::as_str)
        .to_owned()
}

fn record(
    before: &Baseline,
    state: &mut State,
    at: Stamp,
    entry: &Entry,
    change: &Change,
    turned: &[Arc<Operation>],
) -> Record {
    let shard = shard_of(change);
    let salt = entry.seed.salt;
    let (action, detail) = action_of(&entry.command);
    let mut head = state.heads.get(shard.as_str()).copied().unwrap_or_default();
    let approved = approval::note(state, entry.seed.approval.as_ref());
    let (actor, outcome) = match &entry.command {
        Command::Policy(access_policy::Order::RecordRefusal(refused)) => (refused.caller.as_str(), "refused"),
        _ => (entry.actor.name(), "done"),
    };
    let shown = RecordFields {
        version: 0,
        shard: shard.clone(),
        sequence: 0,
        stamp: at,
        revision: state.revision,
        actor: actor.to_owned(),
        certificate: entry.seed.certificate,
        action,
        resource: change.resource.clone(),
        outcome: outcome.to_owned(),
        reason: {
            let given = &entry.seed.reason;
            // Records from before release 0.3 must come out the same when their log is replayed.
            let has_both = state.cluster.version >= version::RELEASE_0_3 && !detail.ends_with(given.as_str());
            let summary = match detail.is_empty() {
                true => given.clone(),
                false if has_both => format!("{detail}; {given}"),
                false => detail,
            };
            let summary = format!("{summary}{}{approved}", beside(turned));
            summary.trim_start_matches("; ").to_owned()
        },
        request_id: entry
            .request
            .as_ref()
            .map_or_else(String::new, |k| k.id.as_str().to_owned()),
        trace_id: entry.seed.trace_id.clone(),
        before: salted(&salt, before.object),
        after: salted(&salt, object(state, change)),
        salt,
        personal: entry.seed.personal.as_ref().map_or_else(Vec::new, personal_bytes),
        previous: [0; 32],
    };
    let record = audit::append(&mut head, shown);
    state.heads.insert(shard.into(), head);
    record
}

fn personal_bytes(sealed: &crate::secret::Sealed) -> Vec<u8> {
    let sealed = sealed.parts();
    let parts = [
        sealed.kid.as_bytes(),
        sealed.nonce,
        sealed.aad.as_bytes(),
        sealed.ciphertext,
    ];
    audit::with_lengths(&[], &parts)
}

/// The word of a command in audit records, and what it says of itself.
fn action_of(command: &Command) -> (String, String) {
    let (action_name, detail) = match command {
        Command::Found(_) => ("cluster.found", String::new()),
        Command::CreateRegion(_) => ("region.create", String::new()),
        Command::MintToken(order) => ("token.mint", format!("{} {}", order.role.as_str(), order.name)),
        Command::RedeemToken(_) => ("token.redeem", String::new()),
        Command::Identity(command) => command.summary(),
        Command::RevokePrincipal { .. } => ("principal.revoke", String::new()),
        Command::RemoveNode { .. } => ("node.remove", String::new()),
        Command::CreateTenant(order) => ("tenant.create", order.slug.to_string()),
        Command::UpdateTenant(order) => ("tenant.update", order.summary()),
        Command::SuspendTenant { .. } => ("tenant.suspend", String::new()),
        Command::ResumeTenant { .. } => ("tenant.resume", String::new()),
        Command::DeleteTenant(order) if order.skip_backup => ("tenant.delete", "no final backup".to_owned()),
        Command::DeleteTenant(order) if order.skip_drill => ("tenant.delete", "no drill".to_owned()),
        Command::DeleteTenant(_) => ("tenant.delete", String::new()),
        Command::Policy(order) => order.summary(),
        Command::Webhook(order) => order.summary(),
        Command::Backup(command) => command.summary(),
        Command::Migration(order) => order.summary(),
        Command::Usage(order) => order.summary(),
        Command::ReportDamage(order) => order.summary(),
        Command::AuditStore(order) => order.summary(),
        Command::Keys(order) => order.summary(),
        Command::Login(order) => order.summary(),
        Command::ReportMember(order) => (
            "member.report",
            if order.facts.postgres_up { "up" } else { "down" }.to_owned(),
        ),
        Command::FenceGroup { .. } => ("group.fence", String::new()),
        Command::UnfenceGroup { .. } => ("group.unfence", String::new()),
        Command::ConfirmAdmission(order) => ("group.confirm_admission", order.agent.to_string()),
        Command::UpdateGroupConfig(order) => ("group.configure", order.summary()),
        Command::Cdc(order) => order.summary(),
        Command::Ca(order) => order.summary(),
        Command::Encryption(order) => order.summary(),
        Command::Checkpoint(order) => order.summary(),
        Command::CordonGroup { cordoned: true, .. } => ("group.cordon", String::new()),
        Command::CordonGroup { .. } => ("group.uncordon", String::new()),
        Command::SetOfflineLimit(order) => ("group.offline", order.summary()),
        Command::RestartGroup { .. } => ("group.restart", String::new()),
        Command::SetGroupPolicy(order) => ("group.set_policy", order.summary()),
        Command::AdvanceReplication(order) => order.transition.summary(),
        Command::ManageReplication(order) => order.summary(),
        Command::ReportStep(report) => (
            "step.report",
            format!(
                "{} step {} attempt {} {:?}",
                report.operation, report.step, report.attempt, report.outcome
            ),
        ),
        Command::TimeoutStep(order) => ("step.timeout", format!("{} step {}", order.operation, order.step)),
        Command::CancelOperation(order) => ("operation.cancel", order.reason.clone()),
        Command::Witness(witness) => (witness.action.as_str(), witness.detail.clone()),
        Command::RaiseVersion(order) => ("cluster.raise_version", format!("to {}", order.to)),
        Command::ReportFindings(order) => ("isolation.report", order.summary()),
        Command::ReportReadiness(order) => ("tenant.readiness", order.summary()),
        Command::ReportAlerts(order) => ("alert.report", order.summary()),
        Command::ReportSilence(order) => ("member.silence", order.summary()),
        Command::NoteTold(order) => ("alert.tell", format!("through revision {}", order.through)),
        Command::AcknowledgeAlert(order) => match order.undo {
            true => ("alert.disown", order.note.clone()),
            false => ("alert.acknowledge", order.note.clone()),
        },
        Command::TestAlert(order) => ("alert.test", order.note.clone()),
        Command::UploadSchemaChunks(order) => ("schema.upload", order.summary()),
        Command::PushSchema(order) => ("schema.push", order.summary()),
        Command::ScanTenant(_) => ("isolation.scan", String::new()),
        Command::SetAllowlist(order) => {
            let list: Vec<String> = order.allowlist.iter().map(ToString::to_string).collect();
            let ends_all = if order.ends_all { ", ends all" } else { "" };
            ("tenant.allow", format!("{}{ends_all}", list.join(" ")))
        }
        Command::RotateCredential(order) => {
            let leaked = if order.leaked { ", leaked" } else { "" };
            let next = format!(
                "to v{} slot {}{leaked}",
                order.next.version,
                order.next.slot.letter()
            );
            ("credential.rotate", next)
        }
        Command::ReadCredential(order) => {
            let what = format!("v{} slot {}", order.version, order.slot.letter());
            (
                "credential.read",
                format!("{what} {}", order.instance).trim_end().to_owned(),
            )
        }
        Command::AcknowledgeCredential(order) => (
            "credential.acknowledge",
            format!("v{} {}", order.version, order.instance)
                .trim_end()
                .to_owned(),
        ),
        Command::RetryOperation(order) => ("operation.retry", order.reason.clone()),
        Command::BeginOperation(order) => ("operation.begin", order.operation.to_string()),
        Command::SetOperationLimits(order) => {
            let Limits {
                per_server,
                per_region,
            } = order.limits;
            (
                "operation.limit",
                format!("{per_server} per server, {per_region} per region"),
            )
        }
        #[cfg(feature = "mutants")]
        Command::Rehearse(_) => ("rehearse", String::new()),
    };
    (action_name.to_owned(), detail)
}

fn salted(salt: &[u8; 16], object: Hash) -> Hash {
    digest::of_bytes(&[salt, &object])
}

/// Ended operations beyond the limit leave, oldest first.
fn retire(state: &mut State) -> Vec<Operation> {
    let mut retired = Vec::new();
    while state.ended.len() > ENDED_MAX {
        let Some(oldest) = state.ended.get_min().cloned() else {
            break;
        };
        state.ended.remove(&oldest);
        let left = state.operations.remove(&oldest.1);
        retired.extend(left.map(Arc::unwrap_or_clone));
    }
    retired
}

fn events(
    before: &Baseline,
    state: &State,
    entry: &Entry,
    change: &Change,
    turned: &[Arc<Operation>],
) -> Vec<Event> {
    let mut events: Vec<_> = change.group.iter().cloned().map(Event::Group).collect();
    for (id, was) in &before.resolved {
        let is = state.tenants.get(id).map(|tenant| resolve::of(state, tenant));
        match (was, is) {
            (was, Some(is)) if was.as_ref() != Some(&is) => events.push(Event::Resolves(Box::new(is))),
            (Some(_), None) => events.push(Event::Gone(id.clone())),
            _ => {}
        }
    }
    events.extend(change.operation.clone().map(Event::Operation));
    // While log time stands still, one that has just ended may be the oldest, and has left for the archive.
    for operation in turned.iter().filter(|o| state.operations.contains_key(&o.id)) {
        events.push(Event::Operation(operation.id.clone()));
        // Nobody is sent to it any more, whoever's change that came with.
        let leaves = operation.kind == Kind::Offboard && change.tenant.as_ref() != Some(&operation.tenant);
        let tenant = state.tenants.get(&operation.tenant).filter(|_| leaves);
        events.extend(tenant.map(|tenant| Event::Resolves(Box::new(resolve::of(state, tenant)))));
    }
    match &entry.command {
        Command::RedeemToken(_) | Command::RevokePrincipal { .. } => {
            let id = change.resource.trim_start_matches("principal/");
            events.push(Event::Access(id.to_owned()));
        }
        Command::ManageReplication(order) => {
            if let replication::commands::Action::RemoveMember(member) = &order.action {
                events.push(Event::Access(access::agent_principal(state, member)));
            }
        }
        _ => {}
    }
    if before.has_new_nodes {
        events.push(Event::Node);
    }
    events
}

/// Operations whose turn came with the change, or never will.
fn turned(before: &Baseline, state: &State, change: &Change) -> Vec<Arc<Operation>> {
    if !before.touches_others {
        return Vec::new();
    }
    let ended = state.ended.iter().rev().take_while(|(at, _)| *at == state.clock);
    let all = state.open.iter().chain(ended.map(|(_, id)| id));
    let known = all.filter_map(|id| state.operations.get(id));
    let now = known.filter(|operation| operation.modified == state.revision);
    now.filter(|operation| Some(&operation.id) != change.operation.as_ref())
        .cloned()
        .collect()
}

/// What came with a change besides, as the audit log tells it.
fn beside(turned: &[Arc<Operation>]) -> String {
    let summary = turned
        .iter()
        .take(BESIDE_MAX)
        .map(|operation| match operation.status {
            operation::Status::Undone => format!("; {} not possible", operation.id),
            operation::Status::Undoing => format!("; {} cancelled", operation.id),
            _ => format!("; {} begun", operation.id),
        });
    let mut summary: String = summary.collect();
    if turned.len() > BESIDE_MAX {
        summary.push_str(&format!("; {} more", turned.len() - BESIDE_MAX));
    }
    summary
}

fn answer(revision: Revision, outcome: Result<Answer, Refusal>) -> Applied {
    Applied {
        revision,
        outcome,
        events: Arc::default(),
        record: None,
        retired: Vec::new(),
    }
}
