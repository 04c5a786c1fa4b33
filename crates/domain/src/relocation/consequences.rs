//! Finds the consequences of moves, drains, upgrades and moves back.
//!
//! A handler lists them before it proposes a command. A drain chooses each target later, and a move may wait in a
//! queue, so the command's [`Options`] store what was accepted, and the state machine checks each move again.

use std::collections::BTreeMap;

use super::evacuation::{self, Plan};
use super::online::{Options, SwitchMode, plan};
use super::{move_back, move_tenant, server_settings};
use crate::backup::wal_archive;
use crate::cluster::version::{RELEASE_0_4, RELEASE_0_5};
use crate::consequence::{Consequence, Kind, some_names};
use crate::group::external::features::{self, Feature};
use crate::group::{Group, Member};
use crate::ids::TenantId;
use crate::machine::state::State;
use crate::tenant::{Status, Tenant};
use crate::values::Name;

/// The consequences of a move. Empty if no group can take the tenant.
pub fn of_move(state: &State, command: &move_tenant::Start) -> Vec<Consequence> {
    let tenants = Vec::from_iter(state.tenant(&command.tenant).ok());
    of_moves(state, &tenants, command.to.as_ref(), command.options)
}

/// The consequences of a recovery, or of all moves of a drain or an upgrade.
pub fn of_evacuation(state: &State, command: &evacuation::Start) -> Vec<Consequence> {
    let mut tenants = evacuation::selected_tenants(state, command).unwrap_or_default();
    tenants.retain(|tenant| tenant.placement.group == command.group);
    match &command.plan {
        Plan::Drain { to } => of_moves(state, &tenants, to.as_ref(), command.options),
        Plan::Upgrade(upgrade) if !upgrade.trial_only => {
            let mut found = of_moves(state, &tenants, Some(&upgrade.to), command.options);
            found.retain(|one| one.kind != Kind::MajorUpgrade);
            found
        }
        Plan::Upgrade(_) => Vec::new(),
        Plan::Recover(recovery) => of_recovery(state, &tenants, &command.group, &recovery.to),
    }
}

fn of_recovery(state: &State, tenants: &[&Tenant], from: &Name, to: &Name) -> Vec<Consequence> {
    let (Ok(from), Ok(to)) = (state.group(from), state.group(to)) else {
        return Vec::new();
    };
    let mut affected: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for tenant in tenants {
        if let Some(why) = other_settings(state, tenant, from, to) {
            affected.entry(why).or_default().push(tenant.slug.as_str());
        }
    }
    let named = affected.into_iter().map(|(why, slugs)| format!("{}: {why}", some_names(slugs)));
    let upgrade = major_upgrade(from, to).filter(|_| !tenants.is_empty());
    let upgrade = upgrade.map(|why| Kind::MajorUpgrade.because(why));
    upgrade.into_iter().chain(named.map(|text| Kind::OtherSettings.because(text))).collect()
}

fn other_settings(state: &State, tenant: &Tenant, from: &Group, to: &Group) -> Option<String> {
    server_settings::changes(state, tenant, from, to)
        .or_else(|| server_settings::unknown_for(state, tenant, from, to))
}

/// The consequences of a move back. Empty if the tenant cannot move back.
pub fn of_move_back(state: &State, id: &TenantId) -> Vec<Consequence> {
    let source = move_back::source(state, id).filter(|_| state.cluster.version >= RELEASE_0_5);
    let (Ok(tenant), Some((kept, backup))) = (state.tenant(id), source) else {
        return Vec::new();
    };
    let (Ok(from), Ok(to)) = (state.group(&tenant.placement.group), state.group(&kept.group)) else {
        return Vec::new();
    };
    let loss = format!("every write since {} would be lost", backup.data_time.rfc3339());
    let outage = format!("{} would be refused while the whole database is read", refused_on(state, from));
    let all = [
        (Kind::DataLoss, Some(loss)),
        (Kind::Offline, is_in_use(tenant).then_some(outage)),
        (Kind::NoPitr, lost_recovery(state, from, to)),
        (Kind::OtherSettings, other_settings(state, tenant, from, to)),
    ];
    all.into_iter()
        .filter_map(|(kind, why)| Some(kind.because(format!("{}: {}", tenant.slug, why?))))
        .collect()
}

/// Adds the accepted kinds to the options, as far as the cluster version can store them.
pub fn allow(state: &State, options: Options, is_accepted: &dyn Fn(Kind) -> bool) -> Options {
    let allows = |kind: Kind, since: u32| {
        state.cluster.version >= since && (options.allows(kind) || is_accepted(kind))
    };
    Options {
        allow_major_upgrade: allows(Kind::MajorUpgrade, RELEASE_0_4),
        allow_no_pitr: allows(Kind::NoPitr, RELEASE_0_4),
        allow_other_settings: allows(Kind::OtherSettings, RELEASE_0_5),
        allow_offline: !options.offline && allows(Kind::Offline, RELEASE_0_5),
        drop_slots: allows(Kind::SlotLoss, RELEASE_0_5),
        ..options
    }
}

/// Describes each consequence once, after the names of the tenants that have it.
fn of_moves(
    state: &State,
    tenants: &[&Tenant],
    to: Option<&Name>,
    options: Option<Options>,
) -> Vec<Consequence> {
    let options = Options::or_offline(options);
    let mut affected: BTreeMap<(Kind, String), Vec<&str>> = BTreeMap::new();
    for tenant in tenants {
        let choose = |options: Options| move_tenant::choose_target(state, tenant, to, options).ok();
        let target = choose(options).or_else(|| choose(allow(state, options, &|_| true)));
        let target = target.and_then(|name| state.groups.get(&name));
        let (Some(source), Some(target)) = (state.groups.get(&tenant.placement.group), target) else {
            continue;
        };
        let unknown = server_settings::unknown_for(state, tenant, source, target)
            .map(|why| Kind::OtherSettings.because(why));
        for one in of(state, tenant, source, target, options).into_iter().chain(unknown) {
            affected.entry((one.kind, one.description)).or_default().push(tenant.slug.as_str());
        }
    }
    let named = affected
        .into_iter()
        .map(|((kind, why), slugs)| kind.because(format!("{}: {why}", some_names(slugs))));
    named.collect()
}

/// Whether moves are checked. Nodes of release 0.3 do not check them, and all nodes must decide alike.
pub(super) fn are_checked(state: &State) -> bool {
    state.cluster.version >= RELEASE_0_4
}

/// The consequences that a move between two groups has for every tenant.
pub(super) fn between(state: &State, from: &Group, to: &Group) -> Vec<Consequence> {
    let all = [(Kind::MajorUpgrade, major_upgrade(from, to)), (Kind::NoPitr, lost_recovery(state, from, to))];
    all.into_iter().filter_map(|(kind, why)| Some(kind.because(why?))).collect()
}

/// The consequences of one tenant's move that the state machine checks.
pub(super) fn of(
    state: &State,
    tenant: &Tenant,
    from: &Group,
    to: &Group,
    options: Options,
) -> Vec<Consequence> {
    let mut found = between(state, from, to);
    found.extend(
        server_settings::changes(state, tenant, from, to).map(|why| Kind::OtherSettings.because(why)),
    );
    found.extend(outage(state, tenant, from, to, options).map(|why| Kind::Offline.because(why)));
    found
}

/// Checks that the options allow these consequences. The error's wording is released.
pub(super) fn check(state: &State, found: &[Consequence], options: Options) -> Result<(), String> {
    let refused = found.iter().filter(|one| are_checked(state) && !options.allows(one.kind));
    let refused: Vec<String> =
        refused.map(|one| format!("{}; the move needs --{}", one.description, one.kind.flag())).collect();
    match refused.is_empty() {
        true => Ok(()),
        false => Err(refused.join("; ")),
    }
}

/// Whether an offline move of this tenant is an outage that the operator must accept.
pub(super) fn asks_before_outage(state: &State, tenant: &Tenant) -> bool {
    state.cluster.version >= RELEASE_0_5 && is_in_use(tenant)
}

fn is_in_use(tenant: &Tenant) -> bool {
    tenant.status != Status::Suspended
}

fn outage(state: &State, tenant: &Tenant, from: &Group, to: &Group, options: Options) -> Option<String> {
    // With these options, `plan` refuses a move that cannot be online, whatever was accepted.
    let must_be_online = options.online_only || options.switch_mode == SwitchMode::Manual;
    if must_be_online || !asks_before_outage(state, tenant) {
        return None;
    }
    let refused = refused_on(state, from);
    if options.offline {
        return Some(format!("{refused} would be refused for the whole copy"));
    }
    let obstacles = plan::obstacles(state, &from.name, &to.name);
    (!obstacles.is_empty()).then(|| {
        let why = obstacles.join("; ");
        format!("{refused} would be refused for the whole copy, because the move cannot be online: {why}")
    })
}

/// What a tenant cannot do while it leaves this group offline.
fn refused_on(state: &State, source: &Group) -> &'static str {
    if state.is_external(&source.name) { "reads and writes" } else { "writes" }
}

pub(crate) fn major_upgrade(from: &Group, to: &Group) -> Option<String> {
    let (old, new) = (from.major_version()?, to.major_version()?);
    (new > old).then(|| {
        format!(
            "group {} would upgrade the tenant from PostgreSQL {old} to {new}, and later writes cannot return to the \
             older major version",
            to.name
        )
    })
}

fn lost_recovery(state: &State, from: &Group, to: &Group) -> Option<String> {
    wal_archive::archiving_store(state, from)?;
    if from.primary_member().and_then(pgbackrest_error).is_some() {
        return None;
    }
    let why = if features::lacks(state, &to.name, Feature::PointInTimeRestore) {
        "it is external".to_owned()
    } else if wal_archive::archiving_store(state, to).is_none() {
        format!("region {} has no backup store with --pitr-days above 0", to.region)
    } else {
        // A failover may make any member the primary.
        to.members.iter().find_map(pgbackrest_error)?
    };
    Some(format!("the tenant would lose Reeve's point-in-time recovery on group {} ({why})", to.name))
}

fn pgbackrest_error(member: &Member) -> Option<String> {
    let error = &member.facts.software.as_ref()?.pgbackrest_error;
    (!error.is_empty()).then(|| format!("{}: {error}", member.name))
}
