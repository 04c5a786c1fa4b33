//! Chooses the group for a new database, and explains why a group cannot take it.

use std::fmt;

use super::external::features;
use super::external::features::Feature;
use super::{Facts, Group, MemberStatus};
use crate::group::encryption;
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::relocation::whole_server;
use crate::schema;
use crate::tenant::{Class, Create, Tenant};
use crate::values::Name;

/// Chooses the group for a new database. The group must be in the home region and the requested zone, must be ready and
/// unfenced, and must have capacity. All its members must be in regions that the tenant allows. Its primary's agent
/// must be sending heartbeats, and must support the schema and the locale.
///
/// A group that spans zones is preferred. Among equally suitable groups, the one with the fewest databases is chosen.
pub fn place<'a>(state: &'a State, region: &'a Name, command: &Create) -> Result<&'a Group, Refusal> {
    place_preferring(state, region, command, |_| 0)
}

/// Like [`place`], but first prefers the suitable group with the lowest `preference`.
pub(crate) fn place_preferring<'a, Rank: Ord>(
    state: &'a State,
    region: &'a Name,
    command: &Create,
    preference: impl Fn(&Group) -> Rank,
) -> Result<&'a Group, Refusal> {
    let (class, channel, target) = (command.class, &command.channel, command.target);
    let pushed = state.schemas.get(channel);
    if let Some(newest) = pushed.map(|pushed| pushed.versions.len())
        && target as usize > newest
    {
        let newest = crate::schema::migration::version_names::label(state, channel, newest as u32);
        let why = format!(
            "channel {channel} has no version {target}, its newest is {newest}; `reeve schema show {channel}` lists them"
        );
        return Err(Refusal::field("schema.target_version", why));
    }
    let gap =
        |group: &'a Group| schema_gap(&group.primary_member()?.facts, pushed.is_some(), channel, target);
    let lacks_locale = |group: &Group| {
        command.locale.is_some() && !group.primary_member().is_some_and(|m| m.facts.icu_locales)
    };
    let has_settings = !command.database_settings.is_empty()
        || schema::allows_large_objects(state, channel)
        || schema::settings::are_set(state, channel);
    let lacks_settings =
        |group: &Group| has_settings.then(|| schema::settings::obstacle(state, channel, group))?;
    let fit = of_region(state, region).filter(|group| obstacle(state, group, class).is_none());
    let lacks_zone =
        |group: &Group| command.zone.is_some() && group.zone_of(&group.primary) != command.zone.as_ref();
    let member_elsewhere = |group: &Group| {
        let mut regions = state.replication.get(&group.name)?.regions.iter();
        regions.find(|(_, region)| !command.regions.contains(region))
    };
    let needs_encryption = command.encrypted || encryption::is_required_at_home(state, &command.regions);
    let unencrypted = |group: &Group| encryption::obstacle(state, group, needs_encryption);
    let mut needs = Vec::new();
    needs.extend((!command.allowlist.is_empty()).then_some(("allowlist_cidrs", Feature::Allowlists)));
    needs.extend(channel_needs(state, channel).map(|feature| ("schema.channel", feature)));
    if crate::stream::cdc::is_channel_streamed(state, channel) {
        needs.push(("schema.channel", Feature::ChangeStreams));
    }
    let unserved = |group: &Group| {
        let mut needs = needs.iter();
        needs.find_map(|(field, feature)| Some((*field, features::obstacle(state, &group.name, *feature)?)))
    };
    let best = fit.min_by_key(|group| {
        let rank = gap(group).map(|gap| gap.rank());
        (
            unencrypted(group).is_some(),
            unserved(group).is_some(),
            lacks_zone(group),
            member_elsewhere(group).is_some(),
            rank,
            lacks_locale(group),
            lacks_settings(group).is_some(),
            preference(group),
            !group.spans_zones(),
            state.databases_in(&group.name),
            &group.name,
        )
    });
    let best =
        best.ok_or_else(|| Refusal::NoCapacity { region: region.clone(), class: class.as_str().to_owned() })?;
    if let Some(why) = unencrypted(best) {
        let why = format!(
            "{why}, and no other group in {region} that can take this tenant is encrypted; see `reeve encryption status`"
        );
        return Err(Refusal::field("region_policy.home", why));
    }
    if let Some((field, why)) = unserved(best) {
        let why = format!("{why}. No other group in {region} can take this tenant");
        return Err(Refusal::field(field, why));
    }
    if let Some(zone) = command.zone.as_ref().filter(|_| lacks_zone(best)) {
        let why = format!(
            "no group in {region} that can take this tenant has its primary in zone {zone}; \
             `reeve group get GROUP` shows the zones, and `reeve group set-member` sets them"
        );
        return Err(Refusal::field("zone", why));
    }
    if let Some((member, elsewhere)) = member_elsewhere(best) {
        let why = format!(
            "group {} has the standby {member} in region {elsewhere}, and no other group in {region} has capacity; \
             allow region {elsewhere} for this tenant, or add a group",
            best.name
        );
        return Err(Refusal::field("region_policy", why));
    }
    match gap(best) {
        Some(gap) => Err(gap.refusal(state, &best.primary, channel, target)),
        None if lacks_locale(best) => {
            let agent = &best.primary;
            let why =
                format!("agent {agent} is too old to create a database with a locale; upgrade agent {agent}");
            Err(Refusal::field("locale", why))
        }
        None => match lacks_settings(best) {
            Some(why) if command.database_settings.is_empty() => Err(Refusal::field("schema.channel", why)),
            Some(why) => Err(Refusal::field("import.database_settings", why)),
            None => Ok(best),
        },
    }
}

/// Checks that an existing tenant may be put on the group `name`. The error gives the reason for a refusal.
pub fn check_fits(state: &State, tenant: &Tenant, name: &Name) -> Result<(), String> {
    let group = state.group(name).map_err(|refusal| refusal.to_string())?;
    if *name == tenant.placement.group {
        return Err(format!("tenant {} is on group {name} already", tenant.slug));
    }
    if let Some(obstacle) = obstacle(state, group, tenant.class) {
        return Err(format!("group {name} {obstacle}"));
    }
    if let Some(why) = crate::relocation::leftovers::obstacle(state, tenant, name) {
        return Err(why);
    }
    if let Some(why) = encryption::obstacle(state, group, encryption::is_required_by(state, tenant)) {
        return Err(why);
    }
    if let Some(why) = crate::stream::cdc::status::obstacle(state, tenant, group) {
        return Err(why);
    }
    let quota = crate::tenant::limits::quota_of(state, &tenant.id);
    let mut needs = channel_needs(state, &tenant.schema.channel)
        .chain((!tenant.allowlist.is_empty()).then_some(Feature::Allowlists))
        .chain(quota.filter(|quota| quota.blocks_growth).map(|_| Feature::BlockingQuotas));
    if let Some(why) = needs.find_map(|feature| features::obstacle(state, name, feature)) {
        return Err(why);
    }
    if let Some(why) = crate::tenant::limits::old_agent(state, group).filter(|_| quota.is_some()) {
        return Err(why);
    }
    let has_settings = state.database_settings.contains_key(&tenant.id)
        || schema::allows_large_objects(state, &tenant.schema.channel)
        || schema::settings::are_set(state, &tenant.schema.channel);
    if let Some(why) =
        schema::settings::obstacle(state, &tenant.schema.channel, group).filter(|_| has_settings)
    {
        return Err(why);
    }
    let members = state.replication.get(name).into_iter().flat_map(|r| r.regions.values());
    let mut regions = std::iter::once(&group.region).chain(members);
    match regions.find(|region| !tenant.regions.contains(region)) {
        Some(region) => Err(format!(
            "group {name} has a member in region {region}, which tenant {} does not allow",
            tenant.slug
        )),
        None => Ok(()),
    }
}

/// Checks that an external group can take a tenant whose database is already on its server.
pub(crate) fn check_can_adopt(state: &State, group: &Group, command: &Create) -> Result<(), Refusal> {
    let (name, channel) = (&group.name, &command.channel);
    let why = match obstacle(state, group, command.class) {
        // An adoption adds no database to the server, so a shortage of disk space or connections does not matter.
        None | Some(PlacementObstacle::Short(_)) => None,
        Some(PlacementObstacle::Cordoned) => {
            Some(format!("group {name} is cordoned; run `reeve group uncordon {name}` first"))
        }
        Some(obstacle) => Some(format!("group {name} {obstacle}")),
    };
    let is_at_home = command.regions.first() == Some(&group.region);
    let needs_encryption = command.encrypted || encryption::is_required_at_home(state, &command.regions);
    let mut members = state.replication.get(name).into_iter().flat_map(|r| r.regions.values());
    let elsewhere = members.find(|region| !command.regions.contains(region)).map(|region| {
        format!("group {name} has a member in region {region}; allow it with --allow-region {region}")
    });
    let why = why
        .or_else(|| (!is_at_home).then(|| format!("group {name} is not in the tenant's home region")))
        .or(elsewhere)
        .or_else(|| encryption::obstacle(state, group, needs_encryption));
    if let Some(why) = why {
        return Err(Refusal::field("group", why));
    }
    if !schema::channel_names(state).contains(channel) {
        return Err(Refusal::field("channel", schema::unknown_channel(state, channel)));
    }
    let is_pushed = state.schemas.contains_key(channel);
    let gap = group.primary_member().and_then(|member| schema_gap(&member.facts, is_pushed, channel, 0));
    if let Some(gap) = gap {
        return Err(gap.refusal(state, &group.primary, channel, 0));
    }
    let streams = crate::stream::cdc::is_channel_streamed(state, channel).then_some(Feature::ChangeStreams);
    let mut needs = channel_needs(state, channel).chain(streams);
    needs.try_for_each(|feature| features::require(state, name, feature, "channel"))
}

fn channel_needs(state: &State, channel: &Name) -> impl Iterator<Item = Feature> + use<> {
    let needs = state.schemas.get(channel).map(|pushed| features::needed_by(pushed));
    needs.into_iter().flatten()
}

/// Why an agent cannot apply a schema.
enum SchemaGap<'a> {
    /// The channel was pushed to the registry, and the agent is too old to fetch it.
    CannotFetch,
    UnusableFolder(&'a str),
    /// The agent's schema folder lacks the target version. The value is the folder's newest version.
    OldFolder(u32),
    NoFolder,
}

fn schema_gap<'a>(facts: &'a Facts, is_pushed: bool, channel: &Name, target: u32) -> Option<SchemaGap<'a>> {
    if is_pushed {
        return facts.schemas.is_none().then_some(SchemaGap::CannotFetch);
    }
    if let Some(why) = facts.unusable_channels.get(channel) {
        return Some(SchemaGap::UnusableFolder(why));
    }
    // An agent that does not list its folders is assumed to have the channel's folder.
    match facts.schemas.as_ref()?.folders.get(channel) {
        None => Some(SchemaGap::NoFolder),
        Some(newest) => (*newest < target).then_some(SchemaGap::OldFolder(*newest)),
    }
}

impl SchemaGap<'_> {
    /// Ranks how far the agent is from being able to apply the schema; lower is closer. If no group's agent can apply
    /// the schema, the refusal describes the closest agent.
    fn rank(&self) -> u8 {
        match self {
            SchemaGap::CannotFetch | SchemaGap::UnusableFolder(_) => 0,
            SchemaGap::OldFolder(_) => 1,
            SchemaGap::NoFolder => 2,
        }
    }

    fn refusal(&self, state: &State, agent: &Name, channel: &Name, target: u32) -> Refusal {
        let push = format!("`reeve schema push {channel} DIR`");
        let why = match self {
            SchemaGap::CannotFetch => format!(
                "channel {channel} is stored in the registry, and agent {agent} is too old to fetch it; \
                 upgrade agent {agent}"
            ),
            SchemaGap::UnusableFolder(why) => format!("the folder of {channel} at agent {agent}: {why}"),
            SchemaGap::OldFolder(newest) => {
                let why = format!(
                    "the folder of {channel} at agent {agent} has no version {target}, its newest is {newest}; \
                     update the folder, or run {push}"
                );
                return Refusal::field("schema.target_version", why);
            }
            SchemaGap::NoFolder if schema::channel_names(state).contains(channel) => format!(
                "agent {agent} has no folder for channel {channel}; run {push} to make it available to every agent"
            ),
            SchemaGap::NoFolder => schema::unknown_channel(state, channel),
        };
        Refusal::field("schema.channel", why)
    }
}

/// Why a group cannot take a new database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlacementObstacle {
    Fenced,
    NoPrimary,
    Cordoned,
    /// The primary's agent sends no heartbeats, so its last reported status may be out of date.
    Silent,
    /// The primary's agent has not reported yet, or has reported that PostgreSQL is down.
    NotReady(MemberStatus),
    /// The group is at its capacity.
    Full(u32),
    Short(crate::group::usage::shortage::Shortage),
    /// The group is dedicated to another tenant.
    Dedicated,
    /// The tenant needs a dedicated group, and this group already has tenants.
    NotEmpty,
    /// The group is the target of a whole-server restore: its server will be replaced by a lost group's restored
    /// server.
    Reserved,
}

impl fmt::Display for PlacementObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PlacementObstacle::Fenced => f.write_str("is fenced"),
            PlacementObstacle::Cordoned => f.write_str("is cordoned"),
            PlacementObstacle::NoPrimary => f.write_str("is changing its primary"),
            PlacementObstacle::Silent => {
                f.write_str("is silent: the agent of its primary sends no heartbeats")
            }
            PlacementObstacle::NotReady(MemberStatus::Down) => {
                f.write_str("is down: its PostgreSQL does not answer, or takes no writes")
            }
            PlacementObstacle::NotReady(_) => f.write_str("is not ready yet"),
            PlacementObstacle::Full(capacity) => write!(f, "is full: it holds {capacity} databases"),
            PlacementObstacle::Short(shortage) => write!(f, "{shortage}"),
            PlacementObstacle::Dedicated => f.write_str("is dedicated to one tenant"),
            PlacementObstacle::NotEmpty => f.write_str("is not empty"),
            PlacementObstacle::Reserved => f.write_str("is taking over the server of a lost group"),
        }
    }
}

/// The groups of a region that cannot take a new database, sorted by name, each with the reason.
pub fn obstacles<'a>(
    state: &'a State,
    region: &'a Name,
    class: Class,
) -> impl Iterator<Item = (&'a Name, PlacementObstacle)> {
    of_region(state, region).filter_map(move |group| Some((&group.name, obstacle(state, group, class)?)))
}

/// Why a group cannot take a rehearsal of one of its own tenants. Like a drill, a rehearsal is short, so it may run on a
/// group that is full or dedicated.
pub(crate) fn rehearsal_obstacle(state: &State, group: &Group) -> Option<PlacementObstacle> {
    match obstacle(state, group, Class::Shared)? {
        PlacementObstacle::Dedicated | PlacementObstacle::Full(_) => {
            state.shortages.get(&group.name).cloned().map(PlacementObstacle::Short)
        }
        other => Some(other),
    }
}

fn of_region<'a>(state: &'a State, region: &'a Name) -> impl Iterator<Item = &'a Group> {
    state.groups.values().filter(move |group| &group.region == region)
}

fn obstacle(state: &State, group: &Group, class: Class) -> Option<PlacementObstacle> {
    let held = state.databases_in(&group.name);
    let status = group.primary_member().map(|member| member.status);
    match class {
        _ if group.fenced => Some(PlacementObstacle::Fenced),
        _ if whole_server::is_reserved(state, &group.name) => Some(PlacementObstacle::Reserved),
        _ if state.cordoned.contains(&group.name) => Some(PlacementObstacle::Cordoned),
        _ if !state.has_primary(&group.name) || state.is_reverted(&group.name) => {
            Some(PlacementObstacle::NoPrimary)
        }
        _ if state.is_silent(&group.primary) => Some(PlacementObstacle::Silent),
        _ if status != Some(MemberStatus::Ready) => {
            Some(PlacementObstacle::NotReady(status.unwrap_or(MemberStatus::Joining)))
        }
        Class::Shared if state.has_dedicated(&group.name) => Some(PlacementObstacle::Dedicated),
        Class::Shared if held >= group.capacity as usize => Some(PlacementObstacle::Full(group.capacity)),
        Class::Dedicated if held > 0 => Some(PlacementObstacle::NotEmpty),
        Class::Shared | Class::Dedicated => {
            state.shortages.get(&group.name).cloned().map(PlacementObstacle::Short)
        }
    }
}
