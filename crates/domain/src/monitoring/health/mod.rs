//! A tenant's health conditions, each with a grade and a reason.

mod ages;
mod errors;
mod member_alerts;
mod sequences;
mod writes;

use serde::{Deserialize, Serialize};

pub use self::ages::{FigureAges, may_have_many_dead_rows};
pub use self::writes::Growth;
use crate::group::external::features::{self, Feature};
use crate::group::liveness::AgentLiveness;
use crate::group::{integrity, primary_opening};
use crate::ids::Stamp;
use crate::machine::operation::Status as End;
use crate::machine::state::State;
use crate::machine::stored_text;
use crate::monitoring::alert::Kind;
use crate::monitoring::alert_rules;
use crate::monitoring::errors::ErrorCheck;
use crate::monitoring::indexes::InvalidIndexes;
use crate::schema::migration::{migrate, versions};
use crate::tenant::readiness::Unready;
use crate::tenant::readiness::check_schedule::{AUDITED_MS, PROVED_MS, counts_for_ms};
use crate::tenant::{Status, Tenant, credential, isolation, resolve};

/// The grade of a condition, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Grade {
    Good,
    /// The condition was not checked recently, or cannot be checked.
    Unknown,
    /// An operator should investigate.
    Warning,
    /// The tenant is not served, or is not safe.
    Bad,
}

/// One aspect of a tenant's health.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    pub name: &'static str,
    pub grade: Grade,
    pub message: String,
    /// The alert whose advice applies instead of the condition's usual advice.
    pub alert: Option<Kind>,
    /// The command that migrates a tenant which is behind, and which no open rollout includes.
    pub migrate_command: Option<String>,
}

/// An agent's last measurements of a tenant's database. They stay in the leader's memory, and never enter the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DatabaseMeasurements {
    /// When the database was measured.
    pub at: Stamp,
    /// When the last login probe ran. `None` if no probe has run yet.
    pub tried: Option<Stamp>,
    /// When the last isolation check of this database ran. `None` if no check has run yet, or if its result was not
    /// reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audited: Option<Stamp>,
    /// When the last integrity check of this database began on the primary. `None` if the database was never checked,
    /// or if its check is overdue or has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub integrity_checked: Option<Stamp>,
    /// The size from the primary's latest usage report. Set only from cluster version 11 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub growth: Option<Growth>,
    /// The last check of the errors in PostgreSQL's log. Set only from cluster version 12 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub errors: Option<ErrorCheck>,
    /// How long the login probe took.
    pub tried_ms: Option<u64>,
    pub connections: u32,
    /// Statements that have been running for over five seconds.
    pub slow_statements: u32,
    pub oldest_transaction_s: u64,
    /// The cache hit ratio, per thousand blocks. `None` if no block has been read yet.
    pub hits_permille: Option<u32>,
    pub deadlocks: u64,
    /// The age of the oldest unfrozen transaction id. PostgreSQL refuses writes at about two billion.
    pub xid_age: u64,
    pub size_bytes: Option<u64>,
    pub live_rows: Option<u64>,
    pub dead_rows: Option<u64>,
    /// `None` if the sequences were not checked. Set only from cluster version 12 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequences: Option<crate::monitoring::sequences::Check>,
    /// Set only from cluster version 12 on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ages: FigureAges,
    /// `None` if the indexes were not checked. Set only from cluster version 13 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub invalid_indexes: Option<InvalidIndexes>,
    /// The agent that measured. Set only from cluster version 13 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured_by: Option<crate::values::Name>,
}

/// The age limits that health checks apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgeLimits {
    /// The maximum age of a credential. 0 means no limit.
    pub credential_ms: u64,
}

/// How long a measurement counts as recent.
pub(crate) const MEASURED_MS: u64 = 60_000;
/// The transaction id age that causes a warning. Vacuum should freeze rows before they reach this age.
pub(crate) const XID_WARNING: u64 = 300_000_000;
/// The transaction id age at which wraparound is so near that an operator must act.
pub(crate) const XID_BAD: u64 = 1_500_000_000;
const TRANSACTION_WARNING_S: u64 = 3_600;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The worst grade among the conditions.
pub fn worst(conditions: &[Condition]) -> Grade {
    conditions.iter().map(|c| c.grade).max().unwrap_or(Grade::Unknown)
}

/// The condition that a list of tenants names: the first one with the worst grade. `None` if all are good.
///
/// A warning that the application does not feel comes last. Many tenants may share it, such as those that are behind
/// during a rollout, and it would hide the one whose statements fail.
pub fn main_cause(conditions: &[Condition]) -> Option<&Condition> {
    const UNFELT: [&str; 6] = ["isolated", "credential", "schema", "upkeep", "integrity", "backup"];
    let grade = worst(conditions);
    let causes = conditions.iter().filter(|one| one.grade == grade && grade != Grade::Good);
    causes.min_by_key(|one| grade == Grade::Warning && UNFELT.contains(&one.name))
}

/// All of a tenant's conditions, in the order in which an operator would check them.
pub fn conditions(
    state: &State,
    tenant: &Tenant,
    liveness: &AgentLiveness,
    stats: Option<&DatabaseMeasurements>,
    terms: AgeLimits,
    now: Stamp,
) -> Vec<Condition> {
    let current = recent(state, tenant, stats, now).map(|stats| stats.as_of(now));
    let fresh = current.as_ref();
    vec![
        serving(state, tenant),
        agent_condition(state, tenant, liveness, now),
        ready(state, tenant, fresh, now),
        isolated(state, tenant, liveness, fresh, now),
        credential(state, tenant, terms, now),
        schema(state, tenant),
        operation(state, tenant),
        load(state, tenant, fresh),
        writes::add_wraparound(upkeep(state, tenant, fresh), state, tenant),
        intact(state, tenant, fresh, now),
        backups(state, tenant, now),
        storage(state, tenant, fresh, now),
        sequences::grade(fresh.and_then(|stats| stats.sequences.as_ref())),
        member_alerts::add_to_errors(errors::errors(state, tenant, fresh, now), state, tenant),
    ]
}

/// A tenant's statistics. Returns `None` if they are old, or if the agent that measured them has stopped sending
/// heartbeats.
pub fn recent<'a>(
    state: &State,
    tenant: &Tenant,
    stats: Option<&'a DatabaseMeasurements>,
    now: Stamp,
) -> Option<&'a DatabaseMeasurements> {
    stats.filter(|stats| now.millis_since(stats.at) <= MEASURED_MS && !state.is_on_silent_group(tenant))
}

fn intact(state: &State, tenant: &Tenant, stats: Option<&DatabaseMeasurements>, now: Stamp) -> Condition {
    let tell = |grade, message: String| condition("integrity", grade, message);
    let Some(group) = state.groups.get(&tenant.placement.group) else {
        return tell(Grade::Unknown, "not checked".to_owned());
    };
    if features::lacks(state, &group.name, Feature::IntegrityChecks) {
        let message = "not checked: page checksums and amcheck are the provider's responsibility";
        return tell(Grade::Unknown, message.to_owned());
    }
    let primary = group.primary_member();
    for member in primary.into_iter().chain(group.standbys()) {
        if let Some(damage) = integrity::damage(state, &member.name, tenant.id.as_str()) {
            let (grade, role) = match member.name == group.primary {
                true => (Grade::Bad, "primary"),
                false => (Grade::Warning, "standby"),
            };
            return tell(grade, format!("damaged on the {role} {}: {}", member.name, damage.detail));
        }
    }
    let is_able = primary.is_some_and(|member| member.facts.steps.contains(integrity::CAPABILITY));
    match stats.and_then(|stats| stats.integrity_checked).filter(|_| is_able) {
        Some(checked) => {
            tell(Grade::Good, format!("intact on the primary; checked {} ago", ago(now, checked)))
        }
        None => tell(Grade::Unknown, "not checked".to_owned()),
    }
}

fn backups(state: &State, tenant: &Tenant, now: Stamp) -> Condition {
    let (grade, text) = alert_rules::backups::health(state, tenant, now);
    condition("backup", grade, text)
}

fn storage(state: &State, tenant: &Tenant, stats: Option<&DatabaseMeasurements>, now: Stamp) -> Condition {
    let (grade, text) = writes::storage(state, tenant, stats.and_then(|stats| stats.growth), now);
    condition("storage", grade, text)
}

fn condition(name: &'static str, grade: Grade, message: impl Into<String>) -> Condition {
    Condition { name, grade, message: message.into(), alert: None, migrate_command: None }
}

fn serving(state: &State, tenant: &Tenant) -> Condition {
    let resolution = resolve::of(state, tenant);
    let tell = |grade, message: String| condition("serving", grade, message);
    match tenant.status {
        Status::Active if tenant.dispute.is_some() => {
            tell(Grade::Bad, "fenced after a restore conflict; resume or delete it".to_owned())
        }
        Status::Active if resolution.serves() && state.is_on_silent_group(tenant) => {
            tell(Grade::Unknown, format!("clients are sent to group {}, which is silent", resolution.group))
        }
        Status::Active if resolution.serves() => {
            if let Some((grade, why)) = writes::obstacle(state, tenant) {
                return tell(grade, why);
            }
            let message = format!(
                "group {}, epoch {}, placement {}",
                resolution.group, resolution.epoch, resolution.number
            );
            tell(Grade::Good, message)
        }
        Status::Active if resolution.is_switching() => {
            tell(Grade::Good, "it is switching to another group; clients hold new transactions".to_owned())
        }
        Status::Active if state.is_reverted(&tenant.placement.group) => {
            let group = &tenant.placement.group;
            tell(
                Grade::Bad,
                format!("the primary of group {group} went back in time; see `reeve group get {group}`"),
            )
        }
        Status::Active if primary_opening::is_pending(state, tenant) => {
            let why = "it is resumed, but its agent has not confirmed that PostgreSQL admits its logins";
            tell(Grade::Bad, why.to_owned())
        }
        Status::Active if resolution.is_changing_primary() => {
            tell(Grade::Bad, format!("group {} is changing its primary", resolution.group))
        }
        Status::Active => tell(Grade::Bad, format!("group {} has no writable endpoint", resolution.group)),
        Status::Suspended if primary_opening::is_pending(state, tenant) => {
            let why = "it is suspended, but an agent has not confirmed that PostgreSQL refuses its logins";
            tell(Grade::Bad, why.to_owned())
        }
        Status::Suspended => match primary_opening::unchecked_standbys(state, tenant).join(", ") {
            names if names.is_empty() => tell(Grade::Warning, "it is suspended".to_owned()),
            names => tell(
                Grade::Warning,
                format!("it is suspended; not checked on silent standbys, where it may still read: {names}"),
            ),
        },
        Status::Provisioning | Status::Deleting => {
            tell(Grade::Warning, format!("it is {}", tenant.status.as_str()))
        }
        Status::Failed => tell(Grade::Bad, "it failed and needs an operator".to_owned()),
    }
}

fn agent_condition(state: &State, tenant: &Tenant, liveness: &AgentLiveness, now: Stamp) -> Condition {
    let Some(group) = state.groups.get(&tenant.placement.group) else {
        return condition("agent", Grade::Bad, "its group is not known");
    };
    let agent = &group.primary;
    match liveness.agents.get(agent) {
        None if state.is_silent(agent) => {
            condition("agent", Grade::Bad, format!("no heartbeat from {agent}"))
        }
        None => condition("agent", Grade::Unknown, format!("no heartbeat from {agent} yet")),
        Some(_) if liveness.has_recent_heartbeat(agent, now) => {
            condition("agent", Grade::Good, format!("{agent} is connected"))
        }
        Some(heartbeat) => {
            let silent = ago(now, heartbeat.seen);
            condition("agent", Grade::Bad, format!("no heartbeat from {agent} for {silent}"))
        }
    }
}

fn ready(state: &State, tenant: &Tenant, stats: Option<&DatabaseMeasurements>, now: Stamp) -> Condition {
    let tell = |grade, message: String| condition("ready", grade, message);
    if let Some(Unready { since, cause, detail }) = tenant.unready.as_deref() {
        let message = format!("{} for {}: {detail}", cause.as_str(), ago(now, *since));
        return tell(Grade::Bad, message.trim_end_matches(": ").to_owned());
    }
    if state.is_reverted(&tenant.placement.group) {
        return tell(Grade::Unknown, "not checked while the primary is closed".to_owned());
    }
    let Some(tried) = stats.and_then(|stats| stats.tried) else {
        return tell(Grade::Unknown, "no recent login probe".to_owned());
    };
    let took = stats.and_then(|stats| stats.tried_ms).unwrap_or_default();
    // A round that finds nothing changed confirms the last login without repeating it.
    let when = ages::note(stats.and_then(|stats| stats.ages.login_s));
    let message =
        format!("logged in as the tenant over TLS in {took} ms{when}; checked {} ago", ago(now, tried));
    let counts_ms = counts_for_ms(PROVED_MS, state.databases_in(&tenant.placement.group));
    match now.millis_since(tried) > counts_ms {
        true => tell(Grade::Unknown, message),
        false => tell(Grade::Good, message),
    }
}

fn isolated(
    state: &State,
    tenant: &Tenant,
    liveness: &AgentLiveness,
    stats: Option<&DatabaseMeasurements>,
    now: Stamp,
) -> Condition {
    let tell = |grade, message: String| condition("isolated", grade, message);
    if let Some(finding) = isolation::bar(state, &tenant.id) {
        let message =
            format!("{} {}: {}", finding.id, finding.rule, stored_text::finding_subject(&finding.subject));
        return tell(Grade::Bad, message);
    }
    // This does not depend on a finding, because the agent may not have reported one yet.
    if state.is_unsealed(tenant) {
        let message = format!(
            "not sealed: old logins can connect to database {}; once they are unused, run `reeve tenant seal {}`",
            state.database_of(tenant),
            tenant.slug
        );
        return tell(Grade::Warning, message);
    }
    let of_it = state.findings.values();
    let open = of_it.filter(|finding| finding.is_open() && finding.tenant.as_ref() == Some(&tenant.id));
    let open = open.count();
    if open > 0 {
        return tell(Grade::Warning, format!("{open} findings are open"));
    }
    let group = state.groups.get(&tenant.placement.group);
    let Some(round) = group.and_then(|group| liveness.agents.get(&group.primary)?.audited) else {
        return tell(Grade::Unknown, "no isolation check has completed yet".to_owned());
    };
    // Each round of isolation checks covers the whole server, but connects to only a few of its databases.
    let Some(inside) = stats.and_then(|stats| stats.audited) else {
        let message = "no recent isolation check of its database";
        return tell(Grade::Unknown, message.to_owned());
    };
    let of_server = state.findings.values().filter(|finding| {
        let is_of_server =
            finding.rule.is_of_external_servers() || finding.rule == isolation::Rule::Inherited;
        finding.is_open() && is_of_server && finding.group == tenant.placement.group
    });
    let of_server: std::collections::BTreeSet<&str> = of_server.map(|finding| finding.rule.code()).collect();
    let except = match of_server.is_empty() {
        true => String::new(),
        false => format!(" except for the server's {}", Vec::from_iter(of_server).join(" and ")),
    };
    let mut message = format!(
        "no findings{except}: server checked {} ago, database checked {} ago",
        ago(now, round),
        ago(now, inside)
    );
    let skipped = isolation::not_checked(state, &tenant.placement.group);
    if !skipped.is_empty() {
        let codes: Vec<&str> = skipped.iter().map(|one| one.rule.code()).collect();
        message.push_str(&format!("; not checked: {}", codes.join(", ")));
    }
    let counts_ms = counts_for_ms(AUDITED_MS, state.databases_in(&tenant.placement.group));
    match now.millis_since(round) > PROVED_MS || now.millis_since(inside) > counts_ms {
        true => tell(Grade::Unknown, message),
        false => tell(Grade::Good, message),
    }
}

fn credential(state: &State, tenant: &Tenant, terms: AgeLimits, now: Stamp) -> Condition {
    let version = tenant.credential.version;
    let age = now.millis_since(tenant.credential_published());
    let behind = credential::behind(state, &tenant.id, version).count();
    let mut message = format!("v{version}, {} old", ago(now, tenant.credential_published()));
    if behind > 0 {
        message.push_str(&format!(", {behind} clients behind"));
    }
    let is_overdue = terms.credential_ms > 0 && age >= terms.credential_ms;
    let grade = if is_overdue { Grade::Warning } else { Grade::Good };
    condition("credential", grade, message)
}

fn schema(state: &State, tenant: &Tenant) -> Condition {
    let (schema, wanted) = (&tenant.schema, versions::wanted(state, tenant));
    let pinned = if schema.target == schema.applied && schema.target != 0 { ", pinned" } else { "" };
    let label = |version| crate::schema::migration::version_names::label(state, &schema.channel, version);
    let at = format!("{} at {}{pinned}", schema.channel, label(schema.applied));
    let drift = state.migrations.drift(&tenant.id).filter(|last| last.has_drift());
    let (grade, problem) = if let Some(half) = state.migrations.half_applied(&tenant.id) {
        (Grade::Bad, migrate::half_applied_advice(tenant, half))
    } else if crate::schema::needs_push(state, tenant) {
        let push = format!("`reeve schema push {} DIR`", schema.channel);
        (Grade::Warning, format!("the registry lacks the channel's files; run {push}"))
    } else if schema.target != 0 && schema.target != schema.applied {
        (Grade::Warning, format!("the target is {}", label(wanted)))
    } else if !migrate::is_in_use(tenant) || (drift.is_none() && state.migrations.leaves_out(&tenant.id)) {
        return condition("schema", Grade::Good, at);
    } else if schema.applied < wanted {
        (Grade::Warning, format!("behind: the target is {}", label(wanted)))
    } else if versions::is_behind(state, tenant) {
        (Grade::Warning, "behind: a repeatable migration has changed".to_owned())
    } else if let Some(last) = drift {
        (Grade::Warning, format!("drifted in {} objects", last.found.count))
    } else {
        return condition("schema", Grade::Good, at);
    };
    let is_left_behind = grade == Grade::Warning
        && migrate::is_in_use(tenant)
        && versions::is_behind(state, tenant)
        && !versions::is_in_rollout(state, tenant)
        && !crate::schema::needs_push(state, tenant);
    Condition {
        migrate_command: is_left_behind
            .then(|| versions::migrate_command(state, &tenant.slug, &schema.channel)),
        ..condition("schema", grade, format!("{at}, {problem}"))
    }
}

fn operation(state: &State, tenant: &Tenant) -> Condition {
    match state.holder(&tenant.id) {
        None => condition("operation", Grade::Good, "none"),
        Some(operation) if operation.status == End::Stuck => {
            let message = format!("{} is stuck: {}", operation.id, stored_text::message(&operation.detail));
            condition("operation", Grade::Bad, message)
        }
        Some(operation) => condition("operation", Grade::Good, format!("{} is running", operation.id)),
    }
}

fn load(state: &State, tenant: &Tenant, stats: Option<&DatabaseMeasurements>) -> Condition {
    let Some(stats) = stats else {
        return condition("load", Grade::Unknown, "no recent statistics");
    };
    let DatabaseMeasurements { connections, slow_statements, oldest_transaction_s, .. } = stats;
    let connections_max = tenant.connections_max;
    let mut message = format!("{connections} of {connections_max} connections");
    if *slow_statements > 0 {
        message.push_str(&format!(", {slow_statements} statements over 5 s"));
    }
    if *oldest_transaction_s >= 60 {
        message.push_str(&format!(", a transaction of {}", long(oldest_transaction_s * 1_000)));
    }
    let is_near = u64::from(*connections) * 100 > u64::from(connections_max) * 85;
    let is_long = *oldest_transaction_s >= TRANSACTION_WARNING_S;
    let grade = if is_near || is_long { Grade::Warning } else { Grade::Good };
    member_alerts::add_to_load(condition("load", grade, message), state, tenant)
}

fn upkeep(state: &State, tenant: &Tenant, stats: Option<&DatabaseMeasurements>) -> Condition {
    let Some(stats) = stats else {
        return condition("upkeep", Grade::Unknown, "no recent statistics");
    };
    let mut message = Vec::new();
    let measured = ages::note(stats.ages.size_s);
    message.extend(stats.size_bytes.map(|bytes| format!("{} MiB{measured}", bytes >> 20)));
    message.extend(
        stats
            .hits_permille
            .map(|permille| format!("{}.{} % cache hits overall", permille / 10, permille % 10)),
    );
    message.push(format!("xid age {}", stats.xid_age));
    let mut grade = match stats.xid_age {
        age if age >= XID_BAD => Grade::Bad,
        age if age >= XID_WARNING => Grade::Warning,
        _ => Grade::Good,
    };
    if let (Some(live), Some(dead)) = (stats.live_rows, stats.dead_rows) {
        message.push(format!("{dead} dead rows of {}{}", live + dead, ages::note(stats.ages.rows_s)));
        grade = grade.max(ages::grade_dead_rows(live, dead, stats.ages));
    }
    if stats.deadlocks > 0 {
        message.push(format!("{} deadlocks overall", stats.deadlocks));
    }
    let mut alert = None;
    if let Some(problem) = stats.invalid_indexes.as_ref().and_then(InvalidIndexes::problem) {
        alert = (grade < Grade::Bad).then_some(Kind::InvalidIndex);
        grade = grade.max(Grade::Warning);
        message.insert(0, problem);
    }
    let upkeep = Condition { alert, ..condition("upkeep", grade, message.join(", ")) };
    member_alerts::add_to_upkeep(upkeep, state, tenant)
}

fn ago(now: Stamp, then: Stamp) -> String {
    long(now.millis_since(then))
}

pub(super) fn long(millis: u64) -> String {
    match millis / 1_000 {
        s if s < 120 => format!("{s} s"),
        s if s < 7_200 => format!("{} min", s / 60),
        s if s < 172_800 => format!("{} h", s / 3_600),
        s => format!("{} d", s / 86_400),
    }
}
