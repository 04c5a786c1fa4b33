//! Evaluates the policies for a command, first on the node that receives the call, and then again on the leader.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use reeve_domain::access::policy::basis::Subject;
use reeve_domain::access::policy::{PolicyCommand, Resource, approval};
use reeve_domain::access::role::Action;
use reeve_domain::access::{database_login, identity};
use reeve_domain::cluster::version;
use reeve_domain::consequence::{Accepted, Consequence};
use reeve_domain::digest::{self, Hash};
use reeve_domain::ids::ApprovalId;
use reeve_domain::machine::command::Effect;
use reeve_domain::schema::migration;
use reeve_domain::stream::cdc;
use reeve_domain::tenant::maintenance;
use reeve_domain::values::Name;
use reeve_domain::{Command, Entry, Refusal, Stamp, State, TenantId};
use reeve_policy::{ResourceKey, Scope, Verdict};
use reeve_proto::Rpc;
use serde::{Deserialize, Serialize};

use super::actions::{ACCEPT_LOSS, DATA, in_words};
use super::data_loss::{self, Losses};
use super::effects::{self, Effects};
use super::{
    Caller, Denied, Intent, Permit, accepted_loss, action, basis, changes, policy_action, rules, visibility,
};

/// The maximum number of distinct combinations of tenant attributes in one approval.
const RESOURCES_MAX: usize = 200;
/// The maximum number of tenants that an approval stores by id.
const TENANTS_MAX: usize = 1_000;
/// The maximum number of files listed in the summary of an approval request.
const LOSSES_MAX: usize = 10;
/// The policy name that is shown for an access request. Some roles may read a tenant's data only with an admin's
/// approval, even if no policy requires approval. No stored policy can have this name.
pub const ACCESS_REQUEST: &str = "(access request)";

/// Describes the call that a proposal comes from. The leader needs this to evaluate the policies again.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CheckedCall {
    pub rpc: String,
    /// The hash of the request's fields, if the call uses an approval.
    pub fields: Option<Hash>,
    /// The kinds of consequences that lose data, separated by commas. The command alone does not show them.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub lost: String,
}

/// Describes why a command needs a second person's approval.
#[derive(Debug)]
pub struct ApprovalReason {
    pub policy: Arc<str>,
    /// Whether the command is the trial of a push. The other fields then describe the push. The trial needs the push's
    /// approval, but does not consume it.
    pub is_for_trial: bool,
    /// Whether the command leaves the approval unused.
    pub keeps_approval: bool,
    action: &'static str,
    permission: Action,
    tenants: Vec<TenantId>,
    /// All tenants that the command touches, also indirectly.
    reached: BTreeSet<TenantId>,
    /// The slugs of the tenants that need the approval.
    slugs: BTreeSet<String>,
    /// Whether one of the slugs is hidden from the requester.
    has_hidden: bool,
    resources: HashMap<ResourceKey, Resource>,
    /// The destructive actions that the call implies, in addition to its own action.
    destructive: BTreeSet<&'static str>,
    /// The number of tenants of each destructive action that concerns only some of the tenants.
    partial: HashMap<&'static str, usize>,
    losses: Losses,
    /// If the call runs a channel's files, the hash of that channel's migrations.
    files: Option<Hash>,
    /// A description of each label change, such as `remove the label env=prod`.
    label_changes: BTreeSet<String>,
    /// Whether the command would change a tenant so that a policy rule no longer applies to it. If so, the approval is
    /// valid only for the exact changes in `label_changes`.
    lifts_rule: bool,
    /// When the requester's API token was created, or when the requester was enrolled again. Names can be reused, so
    /// an earlier token or person may have had the requester's name. The approval's hash includes this time, so that
    /// the requester cannot use that earlier identity's approvals.
    requester_since: Option<Stamp>,
    subjects: Vec<Subject>,
}

impl ApprovalReason {
    /// Computes the hash that identifies what is approved. The hash covers the request's fields. It also covers the
    /// request's effect in the current `State`: the affected tenants, the migration files, and any data that would be
    /// dropped.
    pub fn content(&self, fields: &Hash) -> Hash {
        let content = digest::of(&(fields, self.action, &self.tenants, &self.slugs));
        let content = self.files.map_or(content, |files| digest::of(&(content, files)));
        let content = self.requester_since.map_or(content, |since| digest::of(&(content, since)));
        let content = match self.lifts_rule {
            true => digest::of(&(content, &self.label_changes)),
            false => content,
        };
        match self.destructive.is_empty() {
            true => content,
            false => digest::of(&(content, &self.destructive, &self.losses)),
        }
    }

    /// Describes what the command would do, as a phrase that follows "asks to".
    pub fn summary(&self, state: &State, target: &str, command: &Command) -> String {
        let mut words =
            changes::headline(state, command, target).unwrap_or_else(|| in_words(self.action, target));
        let changes = changes::of(state, command);
        if !changes.is_empty() {
            words += &format!(" ({})", changes.join("; "));
        }
        for action in &self.destructive {
            let some = self.partial.get(action).map(|count| format!("{count} of them"));
            // Only the consequence's description knows which tenants lose something.
            let is_uncounted = *action == ACCEPT_LOSS && self.reached.len() > 1;
            let some = is_uncounted.then(|| "one or more of them".to_owned()).or(some);
            words += &format!(", and so to {}", in_words(action, some.as_deref().unwrap_or(target)));
        }
        if let Command::Login(database_login::LoginCommand::Create(order)) = command {
            words += &match order.duration_ms.div_ceil(60_000) {
                minutes if minutes.is_multiple_of(60) => format!(" for {} h", minutes / 60),
                minutes => format!(" for {minutes} min"),
            };
        }
        if matches!(command, Command::AuditOnly(record) if record.action == approval::READ_ERRORS) {
            words += " (only its errors, which may quote rows)";
        }
        if let Command::MintToken(order) = command {
            words += &format!(" ({} {})", order.role.as_str(), order.name);
        }
        if let Command::Identity(identity::Command::CreateToken(order)) = command {
            words += &format!(" ({} {})", order.role.as_str(), order.name);
        }
        if matches!(command, Command::DeleteTenant(order) if order.skip_backup) {
            words += " without a final backup";
        }
        if let Command::Identity(identity::Command::UpdateProfile(order)) = command {
            let id = identity::profile::short_id(&order.principal);
            words += &format!(" ({id} becomes {})", order.summary());
        }
        // Name the CDC stream's sink in the summary. The request's fields contain the sink too, but they are
        // truncated for the approver, and long masking rules could push the sink out of view.
        if let Command::Cdc(cdc::CdcCommand::Create(spec) | cdc::CdcCommand::CreateUnique(spec)) = command {
            words += &format!(" ({})", spec.summary());
        }
        if let Command::Cdc(cdc::CdcCommand::Edit(order)) = command {
            words += &format!(" ({} then sends {})", order.spec.id, order.spec.summary());
        }
        if let Command::Maintenance(maintenance::MaintenanceCommand::Start(order)) = command {
            words += &match order.job.full {
                true => format!(" ({}, which blocks the application)", order.job.summary()),
                false => format!(" ({})", order.job.summary()),
            };
        }
        if !self.losses.is_empty() {
            let mut named: Vec<String> = self.losses.iter().take(LOSSES_MAX).cloned().collect();
            named.extend(
                (self.losses.len() > LOSSES_MAX).then(|| format!("{} more", self.losses.len() - LOSSES_MAX)),
            );
            words += &format!(" ({})", named.join("; "));
        }
        words
    }

    pub fn details(&self, state: &State, consequences: &[Consequence]) -> approval::Details {
        let named = consequences.iter().map(|one| (one.kind.name().to_owned(), one.description.clone()));
        approval::Details {
            tenants: self.reached.iter().take(TENANTS_MAX).cloned().collect(),
            tenant_count: self.reached.len() as u32,
            consequences: named.collect(),
            basis: Some(basis::of(state, &self.subjects)),
        }
    }

    pub fn request(&self, id: ApprovalId, content: Hash, fields: String) -> approval::Request {
        let named: Vec<&String> = self.slugs.iter().filter(|slug| !slug.is_empty()).collect();
        approval::Request {
            id,
            content,
            action: self.action.to_owned(),
            permission: self.permission,
            policy: self.policy.to_string(),
            tenant: self.tenants.first().filter(|_| self.tenants.len() == 1).cloned(),
            target: match named.as_slice() {
                [] => "the fleet".to_owned(),
                _ if self.reached.len() > 1 => format!("{} tenants", self.reached.len()),
                [_] if self.has_hidden => "1 tenant".to_owned(),
                [slug] => slug.to_string(),
                all => format!("{} tenants", all.len()),
            },
            resources: self.resources.values().cloned().collect(),
            fields,
            summary: String::new(),
            reason: String::new(),
            call: None,
            details: None,
        }
    }
}

impl Permit {
    /// Whether policies apply to this permit's command.
    pub fn is_governed(&self, state: &State) -> bool {
        let principal = self.caller.as_ref().and_then(|caller| state.principals.get(&**caller.id()));
        !matches!(self.action, Action::Join | Action::UseOwnIdentity)
            && principal.is_some_and(|known| rules::governs(state, known))
    }

    /// Evaluates the policies in `state` for a command, and records the revision of the policies in the permit.
    pub fn check_policies(
        &mut self,
        state: &State,
        rpc: Rpc,
        command: &Command,
    ) -> Result<Option<ApprovalReason>, Denied> {
        self.check_with_losses(state, rpc, command, &Accepted::default())
    }

    /// Like `check_policies`, but also counts the consequences that lose data.
    pub fn check_intent(
        &mut self,
        state: &State,
        rpc: Rpc,
        intent: &Intent,
    ) -> Result<Option<ApprovalReason>, Denied> {
        self.check_with_losses(state, rpc, intent.command(), &accepted_loss::kinds(state, intent))
    }

    fn check_with_losses(
        &mut self,
        state: &State,
        rpc: Rpc,
        command: &Command,
        lost: &Accepted,
    ) -> Result<Option<ApprovalReason>, Denied> {
        self.policy_rev = state.policy_rev;
        (self.call, self.approval) = (None, None);
        let is_checked = |caller: &&Caller| {
            self.is_governed(state) || approval::is_access_request(state, caller.id(), command)
        };
        let Some(caller) = self.caller.as_ref().filter(is_checked) else {
            return Ok(None);
        };
        let need = evaluate(state, caller, rpc, command, self.tenant.as_ref(), lost)?;
        self.call = Some(CheckedCall { rpc: rpc.path().to_owned(), fields: None, lost: lost.to_string() });
        Ok(need)
    }

    /// Evaluates the policies for a fleet-wide call that has its own action but proposes no command.
    pub fn check_read(&self, state: &State, rpc: Rpc) -> Result<(), Denied> {
        let scope = self
            .caller
            .as_ref()
            .and_then(|caller| rules::scope(state, state.principals.get(&**caller.id())?, caller));
        let name = policy_action(rpc);
        let refusing = scope.and_then(|scope| visibility::refusing(&scope, name, &Resource::default()));
        refusing.map_or(Ok(()), |policy| Err(Denied::by_policy(&policy, name)))
    }

    /// Evaluates the policies for a read that prepares a change in a region, and that has the change's action. The read
    /// needs no approval, because the caller needs its result to request the change.
    pub fn check_preparation(&self, state: &State, rpc: Rpc, region: &Name) -> Result<(), Denied> {
        let scope = self
            .caller
            .as_ref()
            .and_then(|caller| rules::scope(state, state.principals.get(&**caller.id())?, caller));
        let (name, resource) =
            (policy_action(rpc), Resource { region: region.to_string(), ..Resource::default() });
        match scope.map(|scope| scope.decide(name, &resource)) {
            Some(Verdict::Forbidden(policy)) => Err(Denied::by_policy(&policy, name)),
            _ => Ok(()),
        }
    }

    /// Evaluates the policies for a change of which only the action and the effect are known. A change that needs an
    /// approval passes.
    pub fn check_effect(
        &self,
        state: &State,
        action: &'static str,
        effect: Effect<'_>,
    ) -> Result<(), Denied> {
        self.check_ahead(state, || effects::of_action(state, action, &[], effect, self.tenant.as_ref()))
    }

    /// Like `check_effect`, for a new tenant in this region that has no labels, and a slug that no rule names.
    pub fn check_new_tenant(&self, state: &State, region: &Name) -> Result<(), Denied> {
        let action = policy_action(Rpc::TenantCreateTenant);
        let new = Resource { slug: "?".to_owned(), region: region.to_string(), ..Resource::default() };
        self.check_ahead(state, || Effects { action, others: vec![(action, new)], ..Effects::default() })
    }

    fn check_ahead(&self, state: &State, effects: impl FnOnce() -> Effects) -> Result<(), Denied> {
        let governed = self.caller.as_ref().and_then(|caller| {
            let principal = state.principals.get(&**caller.id())?;
            Some((principal, rules::scope(state, principal, caller)?))
        });
        let Some((principal, scope)) = governed else {
            return Ok(());
        };
        let effects = effects();
        if rules::is_safeguarded(state, &principal.id, effects.action) {
            return Ok(());
        }
        let mut tally = Tally {
            scope: &scope,
            effects: &effects,
            permission: self.action,
            visibility_action: visibility::visibility_action(principal.role),
            need: None,
            lifts_rule: false,
        };
        tally.check_all(state)
    }

    /// Attaches an approval, which the proposal will consume. `fields` is the hash of the request's fields.
    pub fn use_approval(&mut self, id: ApprovalId, fields: Hash) {
        self.approval = Some(id);
        self.rely_on_approval(fields);
    }

    /// Lets the leader find the approval of a request with these fields. The proposal does not consume the approval.
    pub fn rely_on_approval(&mut self, fields: Hash) {
        if let Some(call) = &mut self.call {
            call.fields = Some(fields);
        }
    }
}

/// Evaluates the policies for a command again, on the leader. `tenant` is the tenant that the command names.
pub(super) fn check_again(
    state: &State,
    entry: &Entry,
    caller: &Caller,
    call: Option<&CheckedCall>,
    tenant: Option<&TenantId>,
) -> Result<(), Refusal> {
    if !state.principals.get(&**caller.id()).is_some_and(|known| rules::governs(state, known))
        && !approval::is_access_request(state, caller.id(), &entry.command)
    {
        return Ok(());
    }
    if entry.policy_rev != state.policy_rev {
        return Err(Refusal::PolicyChanged);
    }
    let unchecked = || {
        Refusal::Forbidden("the policies were not evaluated for this call; report this as a bug".to_owned())
    };
    let call = call.ok_or_else(unchecked)?;
    let rpc = Rpc::from_path(&call.rpc).filter(|rpc| !rules::is_exempt(policy_action(*rpc)));
    let lost = Accepted::parse(&call.lost);
    let need = evaluate(state, caller, rpc.ok_or_else(unchecked)?, &entry.command, tenant, &lost);
    let Some(need) = need.map_err(|denied| Refusal::Forbidden(denied.to_string()))? else {
        return Ok(());
    };
    if need.keeps_approval {
        let content = need.content(&call.fields.ok_or(Refusal::PolicyChanged)?);
        let now = crate::controllers::now(state);
        let is_approved = approval::matching(state, caller.id(), &content).any(|known| {
            known.status_at(state, now) == approval::Status::Approved && !basis::is_outdated(state, known)
        });
        return if is_approved { Ok(()) } else { Err(Refusal::PolicyChanged) };
    }
    // The state machine checks that the approval is still unused.
    let used = entry.seed.approval.as_ref().and_then(|id| approval::get(state, id).ok());
    match used.zip(call.fields) {
        Some((used, fields))
            if used.request.content == need.content(&fields) && !basis::is_outdated(state, used) =>
        {
            Ok(())
        }
        // A tenant has changed since the receiving node evaluated the policies, so that node must evaluate them again.
        _ => Err(Refusal::PolicyChanged),
    }
}

fn evaluate(
    state: &State,
    caller: &Caller,
    rpc: Rpc,
    command: &Command,
    tenant: Option<&TenantId>,
    lost: &Accepted,
) -> Result<Option<ApprovalReason>, Denied> {
    let Some(principal) = state.principals.get(&**caller.id()) else {
        return Err(Denied::Unknown(caller.id().to_string()));
    };
    let name = policy_action(rpc);
    // Acknowledging a new password must always be allowed, or rotations would stall.
    let is_free = rules::is_exempt(name)
        || matches!(command, Command::AcknowledgeCredential(_))
        || rules::is_safeguarded(state, &principal.id, name);
    if is_free {
        return Ok(None);
    }
    let scope = rules::engine(state).scope(rules::subject(principal, caller));
    let mut effects = effects::of(state, rpc, command, tenant);
    accepted_loss::add(&mut effects, state, lost);
    let mut tally = Tally {
        scope: &scope,
        effects: &effects,
        permission: action(rpc),
        visibility_action: visibility::visibility_action(principal.role),
        need: None,
        lifts_rule: false,
    };
    tally.check_all(state)?;
    if approval::is_access_request(state, &principal.id, command) {
        let resource = tenant.map(|id| Resource::of_id(state, id)).unwrap_or_default();
        tally.count(Verdict::NeedsApproval(ACCESS_REQUEST.into()), name, &resource)?;
    }
    if let Some(need) = &mut tally.need {
        if let Some(channel) = effects.channel.as_ref().and_then(|name| state.schemas.get(name)) {
            need.files = Some(data_loss::fingerprint(channel));
        }
        need.lifts_rule = tally.lifts_rule;
        need.subjects = basis::subjects(state, command.describe().effect, &effects);
        // `rollout exec` builds a template twice. A template holds no tenant's data, and can be built only until its
        // version is added. An older leader would insist on consuming the approval.
        need.keeps_approval = state.cluster.version >= version::RELEASE_0_5
            && matches!(command, Command::Migration(migration::MigrationCommand::BuildTemplate(_)));
        need.requester_since = match state.identities.tokens.contains_key(&principal.id) {
            true => Some(principal.created),
            false => principal.reenrolled_at,
        };
    }
    // A push takes several calls, but needs only one approval.
    if tally.need.is_some() {
        match command {
            // Uploaded chunks have no effect until a push names their hashes.
            Command::UploadSchemaChunks(_) => {
                let push = scope.decide(policy_action(Rpc::SchemaPushSchema), &Resource::default());
                if matches!(push, Verdict::NeedsApproval(_)) {
                    return Ok(None);
                }
            }
            Command::Migration(migration::MigrationCommand::TryPush(order)) => {
                let push = Command::PushSchema(order.push.clone());
                if let Some(need) = evaluate(state, caller, rpc, &push, tenant, lost)? {
                    return Ok(Some(ApprovalReason { is_for_trial: true, keeps_approval: true, ..need }));
                }
            }
            _ => {}
        }
    }
    match tally.need {
        // Approving or rejecting a request never needs an approval itself.
        _ if matches!(command, Command::Policy(PolicyCommand::Decide(_))) => Ok(None),
        // The repair's login has used the approval. The record is written while the rows are locked, and after the commit.
        _ if matches!(command, Command::AuditOnly(record) if record.action == super::REPAIR) => Ok(None),
        Some(need) if need.resources.len() > RESOURCES_MAX => Err(Denied::Policy {
            message: format!(
                "policy {} requires approval, but one request can cover at most {RESOURCES_MAX} kinds of tenant; \
                 select fewer tenants",
                need.policy
            ),
            policy: need.policy,
        }),
        need => Ok(need),
    }
}

fn label_changes(effects: &Effects) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for (before, after) in &effects.changes {
        for (verb, with, without) in [("remove", before, after), ("add", after, before)] {
            let changed = with.labels.iter().filter(|(key, value)| without.labels.get(*key) != Some(*value));
            all.extend(changed.map(|(key, value)| format!("{verb} the label {key}={value}")));
        }
    }
    all
}

/// Collects the verdicts on a command's effects.
struct Tally<'a> {
    scope: &'a Scope,
    effects: &'a Effects,
    permission: Action,
    /// The caller sees a tenant only if the policies allow this action on that tenant.
    visibility_action: &'static str,
    need: Option<ApprovalReason>,
    lifts_rule: bool,
}

impl Tally<'_> {
    fn check_all(&mut self, state: &State) -> Result<(), Denied> {
        let (scope, effects, visibility_action) = (self.scope, self.effects, self.visibility_action);
        let actions = std::iter::once(&effects.action).chain(&effects.implied);
        let actions: Vec<&str> = actions.copied().filter(|action| scope.restricts(action)).collect();
        let must_see = effects.shows_tenants && scope.restricts(visibility_action);
        for id in effects.tenants.iter().chain(&effects.only_shown).filter(|_| must_see) {
            if let Some(policy) = visibility::policy_of(scope.decide_tenant(visibility_action, state, id)) {
                return Err(Denied::hidden_by(&policy));
            }
        }
        for id in &effects.tenants {
            for action in &actions {
                match scope.decide_tenant(action, state, id) {
                    Verdict::Allowed => {}
                    verdict => self.count(verdict, action, &Resource::of_id(state, id))?,
                }
            }
        }
        for (action, resource) in &effects.others {
            self.count(scope.decide(action, resource), action, resource)?;
        }
        for (before, after) in &effects.changes {
            self.check_escape(before, after, |_| true)?;
        }
        for (before, after) in &effects.copies {
            self.check_escape(before, after, |groups| groups.contains(&DATA))?;
        }
        Ok(())
    }

    /// Keeps a caller from escaping a rule by changing a tenant's attributes so that the rule no longer applies. If
    /// the rule forbids an action, the change is forbidden too. If the rule requires approval, the change requires
    /// approval too.
    fn check_escape(
        &mut self,
        before: &Resource,
        after: &Resource,
        matters: impl Fn(&[&'static str]) -> bool,
    ) -> Result<(), Denied> {
        let scope = self.scope;
        if scope.key(before) == scope.key(after) {
            return Ok(());
        }
        // Skip the actions that create a tenant. A rule on those actions does not protect a tenant that already exists.
        let protects = |name: &str| !["tenant.create", "tenant.import", "tenant.adopt"].contains(&name);
        for action in
            rules::actions().iter().filter(|action| protects(action.name) && matters(&action.groups))
        {
            let verdict = scope.decide(action.name, before);
            if !verdict.is_stricter_than(&scope.decide(action.name, after)) {
                continue;
            }
            if let Verdict::Forbidden(policy) = verdict {
                let message = format!(
                    "policy {policy} forbids you the action {} on this tenant, and the change would bypass that; \
                     ask a person who is not restricted by the policy to make the change",
                    action.name
                );
                return Err(Denied::Policy { policy, message });
            }
            self.lifts_rule = true;
            self.count(verdict, action.name, before)?;
        }
        Ok(())
    }

    fn count(&mut self, verdict: Verdict, action: &str, resource: &Resource) -> Result<(), Denied> {
        let policy = match verdict {
            Verdict::Allowed => return Ok(()),
            Verdict::Forbidden(policy) if action == self.effects.action => {
                return Err(Denied::by_policy(&policy, action));
            }
            Verdict::Forbidden(policy) => {
                let what = format!("{action}, which {} includes", self.effects.action);
                return Err(Denied::by_policy(&policy, &what));
            }
            Verdict::NeedsApproval(policy) => policy,
        };
        let (effects, permission) = (self.effects, self.permission);
        let need = self.need.get_or_insert_with(|| ApprovalReason {
            policy,
            is_for_trial: false,
            keeps_approval: false,
            action: effects.action,
            permission,
            tenants: effects.tenants.clone(),
            reached: effects.reached(),
            slugs: BTreeSet::new(),
            has_hidden: false,
            resources: HashMap::new(),
            destructive: effects.destructive(),
            partial: effects
                .destructive()
                .into_iter()
                .filter_map(|action| Some((action, effects.count_for(action)?)))
                .collect(),
            losses: effects.losses.clone(),
            files: None,
            label_changes: label_changes(effects),
            lifts_rule: false,
            requester_since: None,
            subjects: Vec::new(),
        });
        need.has_hidden |= visibility::refusing(self.scope, self.visibility_action, resource).is_some();
        need.slugs.insert(resource.slug.clone());
        need.resources.entry(self.scope.key(resource)).or_insert_with(|| resource.clone());
        Ok(())
    }
}
