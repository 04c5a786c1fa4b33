//! Tracks encryption at rest. Agents detect whether their disks are encrypted, and operators can attest encryption
//! that agents cannot detect. A region or a tenant can require encryption.

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::cluster::version::RELEASE_0_2;
use crate::consequence::{Consequence, Kind};
use crate::group::external::features::{self, Feature};
use crate::group::{Group, Member};
use crate::ids::{Stamp, TenantId};
use crate::machine::audit_resource::AuditResource;
use crate::machine::command::{Description, Effect, on_fleet};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::Tenant;
use crate::values::Name;

/// Requirements and attestations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Encryption {
    pub regions: OrdSet<Name>,
    /// The tenants that require encryption. A deleted tenant stays in this set, because its backups can still be
    /// restored.
    pub tenants: OrdSet<TenantId>,
    /// The attestations, by member name.
    pub attestations: OrdMap<Name, Attestation>,
    /// New standbys that are not yet known to be encrypted, although their group requires encryption.
    pub unproven: OrdSet<Name>,
}

/// A person's statement that a member's volumes are encrypted in a way that its agent cannot detect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Attestation {
    pub actor: String,
    pub at: Stamp,
    pub evidence: String,
}

/// An agent's report on whether its folders are encrypted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Report {
    pub data: Folder,
    pub wal: Folder,
    pub scratch: Folder,
}

/// The encryption status of the device that holds one folder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Folder {
    pub status: Status,
    /// The device's name, or the reason why the folder was not checked.
    pub detail: String,
}

/// Whether data is encrypted on disk, ordered from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Status {
    NotEncrypted,
    NotChecked,
    /// An operator has attested the encryption. Only a member can have this status, never a folder.
    Attested,
    Encrypted,
}

/// The commands about encryption at rest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum EncryptionCommand {
    /// Attests that a member is encrypted. `evidence: None` withdraws the attestation.
    Attest { member: Name, evidence: Option<String> },
    /// Sets or lifts a requirement. With `force`, the requirement is set even while the data is on unencrypted members.
    Require { subject: Subject, required: bool, force: bool },
}

/// The region or tenant that requires encryption.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Subject {
    Region(Name),
    Tenant(TenantId),
}

impl Encryption {
    /// Whether nothing is set. An empty `Encryption` is omitted when State is serialized.
    pub fn is_empty(&self) -> bool {
        *self == Encryption::default()
    }
}

impl Status {
    /// The status as operators see it.
    pub fn as_str(self) -> &'static str {
        match self {
            Status::NotEncrypted => "not encrypted",
            Status::NotChecked => "not checked",
            Status::Attested => "attested",
            Status::Encrypted => "encrypted",
        }
    }

    /// Whether this status satisfies an encryption requirement.
    pub fn suffices(self) -> bool {
        self >= Status::Attested
    }
}

impl EncryptionCommand {
    #[rustfmt::skip]
    pub(crate) fn describe(&self) -> Description<'_> {
        use crate::access::role::Action::{ChangeCluster, ChangeGroup};
        match self {
            EncryptionCommand::Attest { member, evidence } => {
                let name = if evidence.is_some() { "encryption.attest" } else { "encryption.withdraw" };
                Description::new(RELEASE_0_2, name, on_fleet(ChangeGroup), Effect::GroupOf(member))
                    .detail(move || evidence.clone().unwrap_or_default())
            }
            EncryptionCommand::Require { subject, required, force } => {
                let name = if *required { "encryption.require" } else { "encryption.waive" };
                let effect = match subject {
                    Subject::Tenant(id) => Effect::Tenant(id),
                    Subject::Region(region) => Effect::Region(region),
                };
                Description::new(RELEASE_0_2, name, on_fleet(ChangeCluster), effect)
                    .detail(move || if *required && *force { "forced" } else { "" }.to_owned())
            }
        }
    }
}

/// A member's status, which is the worst status among its folders. An attested member has at least the status
/// `Attested`.
pub fn status(state: &State, member: &Member) -> Status {
    // Ignore the report of an external group's agent: it describes the agent's own folders, not the provider's disks.
    let report = member.facts.encryption.as_ref();
    let report = report.filter(|_| member.facts.external.is_none());
    let detected =
        report.map_or(Status::NotChecked, |r| r.data.status.min(r.wal.status).min(r.scratch.status));
    match state.encryption.attestations.contains_key(&member.name) {
        true => detected.max(Status::Attested),
        false => detected,
    }
}

/// Whether a tenant requires encryption, directly or through its home region.
pub fn is_required_by(state: &State, tenant: &Tenant) -> bool {
    state.encryption.tenants.contains(&tenant.id) || is_required_at_home(state, &tenant.regions)
}

/// Whether the first of a tenant's regions requires encryption.
pub(crate) fn is_required_at_home(state: &State, regions: &[Name]) -> bool {
    regions.first().is_some_and(|home| state.encryption.regions.contains(home))
}

/// Whether a group must be encrypted. The requirement can come from the region of any member, or from a tenant that
/// the group holds or is receiving.
pub fn is_required_of(state: &State, group: &Group) -> bool {
    if state.encryption.regions.is_empty() && state.encryption.tenants.is_empty() {
        return false;
    }
    let placed = state.placed.get(&group.name).into_iter().flatten();
    let moving = state.open_operations().map(|operation| &operation.tenant);
    let moving = moving.filter(|id| crate::relocation::move_tenant::involves(state, id, &group.name));
    let mut tenants = placed.chain(moving).filter_map(|id| state.tenants.get(id));
    is_in_requiring_region(state, group) || tenants.any(|tenant| is_required_by(state, tenant))
}

fn is_in_requiring_region(state: &State, group: &Group) -> bool {
    let members = state.replication.get(&group.name).into_iter().flat_map(|r| r.regions.values());
    let mut regions = std::iter::once(&group.region).chain(members);
    regions.any(|region| state.encryption.regions.contains(region))
}

/// Why a group may not receive data. If the data or one of the group's regions requires encryption, every member must
/// be encrypted or attested. Returns `None` if the group may receive the data.
pub(crate) fn obstacle(state: &State, group: &Group, data_requires: bool) -> Option<String> {
    if !data_requires && !is_in_requiring_region(state, group) {
        return None;
    }
    let gap = gap(state, group)?;
    let why = format!("encryption at rest is required, but in group {} {gap}", group.name);
    Some(match features::lacks(state, &group.name, Feature::EncryptionAtRest) {
        true => format!("{why} (its disks are the provider's; see `reeve encryption attest --help`)"),
        false => why,
    })
}

/// Names the members that are neither encrypted nor attested.
fn gap(state: &State, group: &Group) -> Option<String> {
    let members = group.members.iter().map(|member| (&member.name, status(state, member)));
    let lacking = members.filter(|(_, status)| !status.suffices());
    let lacking: Vec<String> =
        lacking.map(|(name, status)| format!("{name} is {}", status.as_str())).collect();
    (!lacking.is_empty()).then(|| lacking.join(", "))
}

/// Names the members that violate an encryption requirement. `None` if the group complies or has no tenants.
pub fn violation(state: &State, group: &Group) -> Option<String> {
    if state.databases_in(&group.name) == 0 || !is_required_of(state, group) {
        return None;
    }
    gap(state, group)
}

/// Whether the other members must refuse connections from this new standby. They must while the group requires
/// encryption and the standby is not known to be encrypted, so that no data is copied to its disks.
pub fn is_held_back(state: &State, group: &Group, member: &Name) -> bool {
    state.encryption.unproven.contains(member) && is_required_of(state, group)
}

/// Records that an agent has joined with a token. The agent may be on a different host than before, so its attestation
/// is removed.
pub(crate) fn joined(state: &mut State, agent: &Name, is_new_standby: bool) {
    state.encryption.attestations.remove(agent);
    if !is_new_standby {
        return;
    }
    match state.group_of_agent(agent).is_some_and(|group| is_required_of(state, group)) {
        true => state.encryption.unproven.insert(agent.clone()),
        false => state.encryption.unproven.remove(agent),
    };
}

/// Lets each new standby start replicating if it is encrypted, or if its group does not require encryption. This is
/// never reversed: the standby then has the data, so disconnecting it would protect nothing.
pub(crate) fn admit_standbys(state: &mut State) {
    for name in state.encryption.unproven.clone() {
        let must_wait = state.group_of_agent(&name).is_some_and(|group| {
            let mut own = group.standbys().filter(|member| member.name == name);
            own.any(|member| !status(state, member).suffices()) && is_required_of(state, group)
        });
        if !must_wait {
            state.encryption.unproven.remove(&name);
        }
    }
}

pub(crate) fn apply(
    state: &mut State,
    at: Stamp,
    actor: &str,
    command: EncryptionCommand,
) -> Result<Change, Refusal> {
    let before = state.encryption.clone();
    admit_standbys(state);
    let change = match command {
        EncryptionCommand::Attest { member, evidence } => attest(state, at, actor, member, evidence)?,
        EncryptionCommand::Require { subject, required, force } => require(state, subject, required, force)?,
    };
    admit_standbys(state);
    if let Some(tenant) = change.tenant.as_ref().filter(|_| state.encryption.tenants != before.tenants) {
        crate::tenant::profile::registered::note_change(state, tenant);
    }
    Ok(if state.encryption == before { Change::none() } else { change })
}

fn attest(
    state: &mut State,
    at: Stamp,
    actor: &str,
    member: Name,
    evidence: Option<String>,
) -> Result<Change, Refusal> {
    if state.group_of_agent(&member).is_none() {
        let why = format!("no group has a member {member}; `reeve encryption status` lists them");
        return Err(Refusal::field("member", why));
    }
    let change = Change::of(AuditResource::MemberEncryption(member.clone()));
    match evidence {
        Some(evidence) => {
            let actor = actor.to_owned();
            state.encryption.attestations.insert(member, Attestation { actor, at, evidence })
        }
        None => state.encryption.attestations.remove(&member),
    };
    Ok(change)
}

fn require(state: &mut State, subject: Subject, required: bool, force: bool) -> Result<Change, Refusal> {
    let mut next = state.clone();
    let (field, change) = match &subject {
        Subject::Region(region) => {
            if !state.regions.contains_key(region) {
                return Err(Refusal::RegionUnknown(region.clone()));
            }
            set(&mut next.encryption.regions, region, required);
            ("region", Change::of(AuditResource::RegionEncryption(region.clone())))
        }
        Subject::Tenant(id) => {
            crate::backup::deleted::slug_of(state, id)?;
            set(&mut next.encryption.tenants, id, required);
            let change = Change {
                tenant: Some(id.clone()),
                ..Change::of(AuditResource::TenantEncryption(id.clone()))
            };
            ("tenant", change)
        }
    };
    if required
        && !force
        && let Some(why) = unmet(state, &subject).first()
    {
        let fix = "attest those members, move the data, or force the requirement and then move the data";
        return Err(Refusal::field(field, format!("{why}; {fix}")));
    }
    state.encryption = next.encryption;
    Ok(change)
}

/// The consequences of a new requirement: one for each group whose data is on members that do not meet it.
pub fn consequences(state: &State, subject: &Subject) -> Vec<Consequence> {
    let describe = |why: String| Kind::Unencrypted.because(format!("{why}, and the data would stay there"));
    unmet(state, subject).into_iter().map(describe).collect()
}

/// Why each group that has the subject's data does not meet a requirement. Other requirements are ignored.
fn unmet(state: &State, subject: &Subject) -> Vec<String> {
    let mut alone = state.clone();
    (alone.encryption.regions, alone.encryption.tenants) = match subject {
        Subject::Region(region) => (OrdSet::unit(region.clone()), OrdSet::new()),
        Subject::Tenant(id) => (OrdSet::new(), OrdSet::unit(id.clone())),
    };
    let is_affected = |group: &&Group| {
        let mut open = alone.open_operations();
        let has_data = alone.databases_in(&group.name) > 0
            || open.any(|o| crate::relocation::move_tenant::involves(&alone, &o.tenant, &group.name));
        has_data && is_required_of(&alone, group)
    };
    alone.groups.values().filter(is_affected).filter_map(|group| obstacle(&alone, group, true)).collect()
}

fn set<T: Ord + Clone>(set: &mut OrdSet<T>, value: &T, is_in: bool) {
    match is_in {
        true => set.insert(value.clone()),
        false => set.remove(value),
    };
}
