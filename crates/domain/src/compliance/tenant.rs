//! The compliance checks for one tenant.

use super::data_access::{Access, AccessLog};
use super::{AGE_MAX_MS, Check, Location, Observation, Outcome, age, limit_of, locations, passed_if, span};
use crate::access::principal::Principal;
use crate::backup::verify::Load;
use crate::backup::{self, schedule};
use crate::compliance::data_access;
use crate::group::external::features::{self, Feature};
use crate::group::liveness::AgentLiveness;
use crate::group::{Group, Member, encryption};
use crate::ids::Stamp;
use crate::machine::state::State;
use crate::machine::stored_text;
use crate::monitoring::alert::{self, Kind};
use crate::monitoring::health::{self, AgeLimits, Condition, DatabaseMeasurements, Grade};
use crate::schema::migration::versions;
use crate::stream::cdc;
use crate::tenant::Tenant;
use crate::tenant::isolation::{Finding, Rule, not_checked};
use crate::tenant::lineage::Family;
use crate::tenant::location_history;

/// Facts about a tenant that do not come from State.
#[derive(Clone, Copy, Debug)]
pub struct Observed<'a> {
    pub liveness: &'a AgentLiveness,
    pub measurements: Option<&'a DatabaseMeasurements>,
    pub limits: AgeLimits,
    pub access: &'a AccessLog,
    /// The copies, exports and stream sinks that received the tenant's rows.
    pub family: &'a Family,
    pub now: Stamp,
}

/// The report on one tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TenantReport<'a> {
    pub checks: Vec<Check>,
    pub locations: Vec<Location>,
    pub accesses: Vec<Access>,
    pub authorized: Vec<&'a Principal>,
}

/// Checks a tenant.
pub fn tenant<'a>(state: &'a State, tenant: &Tenant, seen: Observed<'_>) -> TenantReport<'a> {
    let now = seen.now;
    let conditions = health::conditions(state, tenant, seen.liveness, seen.measurements, seen.limits, now);
    let locations = locations::of(state, tenant, seen.family, now);
    let accesses = seen.access.accesses();
    let password =
        age("the password", tenant.credential_published(), limit_of(seen.limits.credential_ms), now);
    let holders = locations::holders(state, tenant);
    let checks = vec![
        Check::of("tls", tls(state, tenant, &conditions)),
        Check::of("encryption_at_rest", holders.flat_map(|group| encryption_at_rest(state, group, seen))),
        Check::of("isolation", isolation(state, tenant, &conditions)),
        Check::of("backup_age", [backup_age(state, tenant, now)]),
        Check::of("restore_drill", [drill(state, tenant, now)]),
        Check::of("password_age", [password]),
        Check::of("residency", residency(state, tenant, &locations, seen)),
        Check::of("database_audit", database_audit(state, tenant, seen)),
        Check::of(
            "access",
            [access_record(seen.access, &accesses)].into_iter().chain(old_logins(state, tenant)),
        ),
    ];
    TenantReport { checks, locations, accesses, authorized: data_access::authorized(state, &tenant.id, now) }
}

/// Turns a health condition into an observation. `otherwise` is the outcome for the grades `Warning` and `Bad`.
fn from_health(conditions: &[Condition], name: &str, otherwise: Outcome) -> Option<Observation> {
    let condition = conditions.iter().find(|condition| condition.name == name)?;
    let outcome = match condition.grade {
        Grade::Good => Outcome::Passed,
        Grade::Unknown => Outcome::NotChecked,
        Grade::Warning | Grade::Bad => otherwise,
    };
    Some((outcome, condition.message.clone()))
}

/// The open findings about the tenant, plus the server-wide findings of the tenant's group.
fn findings<'a>(state: &'a State, tenant: &'a Tenant) -> impl Iterator<Item = &'a Finding> {
    state.findings.values().filter(|finding| {
        let concerns_it = match &finding.tenant {
            Some(id) => *id == tenant.id,
            None => finding.group == tenant.placement.group,
        };
        finding.is_open() && concerns_it
    })
}

fn failure(finding: &Finding) -> Observation {
    // The subject of a server-wide finding may name another tenant. This report must not reveal other tenants, so
    // show only the server's name.
    let subject = match finding.tenant {
        Some(_) => stored_text::finding_subject(&finding.subject),
        None => format!("on server {}", finding.agent),
    };
    (Outcome::Failed, format!("finding {} ({}) {subject}", finding.id, finding.rule))
}

/// Checks that TLS is required. The evidence comes from the isolation check, which reads the HBA rules, the TLS
/// settings and the sessions. It also comes from the login probe, which connects with TLS.
fn tls(state: &State, tenant: &Tenant, conditions: &[Condition]) -> Vec<Observation> {
    let rules = [Rule::Clear, Rule::Hba, Rule::Setting, Rule::Leak, Rule::OpenServer];
    let unchecked = not_checked(state, &tenant.placement.group);
    let reads_hba = !unchecked.iter().any(|one| one.rule == Rule::Hba);
    let broken = findings(state, tenant).filter(|finding| rules.contains(&finding.rule));
    let mut all: Vec<_> = broken.map(failure).collect();
    if all.is_empty() {
        all.push(match from_health(conditions, "isolated", Outcome::NotChecked) {
            _ if !reads_hba => (
                Outcome::NotChecked,
                "pg_hba.conf is the provider's, so Reeve cannot show that every address needs TLS".to_owned(),
            ),
            Some((Outcome::Passed, _)) => {
                (Outcome::Passed, "the primary accepts TLS only, and all its sessions use TLS".to_owned())
            }
            _ => (Outcome::NotChecked, "no isolation check has passed recently".to_owned()),
        });
    }
    all.extend(from_health(conditions, "ready", Outcome::NotChecked));
    let plain = locations::stores(state, tenant)
        .filter(|store| store.s3.as_ref().is_some_and(|s3| s3.endpoint.starts_with("http://")));
    all.extend(plain.map(|store| (Outcome::Failed, format!("store {} is reached without TLS", store.name))));
    let plain = cdc::sinks_of(state, &tenant.id)
        .filter(|(_, sink)| !["https://", "tls://"].iter().any(|scheme| sink.url.starts_with(scheme)));
    all.extend(plain.map(|(id, _)| (Outcome::Failed, format!("stream {id} does not require TLS"))));
    all
}

fn encryption_at_rest(state: &State, group: &Group, seen: Observed<'_>) -> Vec<Observation> {
    if !features::lacks(state, &group.name, Feature::EncryptionAtRest) {
        return group.members.iter().map(|member| disks(state, member, seen)).collect();
    }
    let providers = format!("the disks of the external group {} are the provider's", group.name);
    let members = group.members.iter();
    let attested = members.filter(|member| state.encryption.attestations.contains_key(&member.name));
    let attested = attested.map(|member| disks(state, member, seen));
    [(Outcome::NotChecked, providers)].into_iter().chain(attested).collect()
}

fn disks(state: &State, member: &Member, seen: Observed<'_>) -> Observation {
    let name = &member.name;
    match (encryption::status(state, member), state.encryption.attestations.get(name)) {
        (encryption::Status::Encrypted, _) if seen.liveness.has_recent_heartbeat(name, seen.now) => {
            (Outcome::Passed, format!("{name} keeps its data on dm-crypt"))
        }
        (encryption::Status::Encrypted, _) => (Outcome::NotChecked, format!("the agent of {name} is silent")),
        (encryption::Status::NotEncrypted, _) => (Outcome::Failed, format!("{name} is not encrypted")),
        (_, Some(attested)) => (
            Outcome::NotChecked,
            format!(
                "{name} was attested by {} at {}: {}",
                attested.actor,
                attested.at.rfc3339(),
                attested.evidence
            ),
        ),
        (_, None) => {
            (Outcome::NotChecked, format!("the agent of {name} cannot tell whether its disks are encrypted"))
        }
    }
}

fn isolation(state: &State, tenant: &Tenant, conditions: &[Condition]) -> Vec<Observation> {
    let mut all: Vec<_> = findings(state, tenant).map(failure).collect();
    if all.is_empty() {
        all.extend(from_health(conditions, "isolated", Outcome::Failed));
    }
    let unchecked = not_checked(state, &tenant.placement.group);
    all.extend(unchecked.iter().map(|one| (Outcome::NotChecked, one.to_string())));
    all
}

fn backup_age(state: &State, tenant: &Tenant, now: Stamp) -> Observation {
    let catalog = state.backups.get(&tenant.id);
    let Some((catalog, latest)) = catalog.and_then(|catalog| Some((catalog, catalog.latest()?))) else {
        return (Outcome::Failed, "it has no verified backup".to_owned());
    };
    let last = format!("the last backup is {} old", span(now.millis_since(latest.data_time)));
    let every_ms = backup::policy::of(state, &tenant.id).every_ms;
    let problem = if matches!(catalog.last_load(latest), Some(Load::Failed(_))) {
        "failed to load"
    } else if catalog.lacks_key() {
        "a later backup cannot be read without the tenant's key"
    } else if catalog.replaced.is_some() {
        "was taken before a restore or a move replaced the database"
    } else if every_ms == 0 || backup::store::for_tenant(state, tenant).is_none() {
        "no more are scheduled"
    } else {
        let evidence = format!("{last}, and one is due every {}", span(every_ms));
        return passed_if(!schedule::is_overdue(state, tenant, now), evidence);
    };
    (Outcome::Failed, format!("{last}, and {problem}"))
}

fn drill(state: &State, tenant: &Tenant, now: Stamp) -> Observation {
    let Some(drill) = state.backups.get(&tenant.id).and_then(|catalog| catalog.drill.as_ref()) else {
        return (Outcome::NotChecked, "no backup has been restored in a drill".to_owned());
    };
    if drill.error.is_some() {
        let evidence =
            format!("the drill at {} failed; see `reeve backup ls {}`", drill.at.rfc3339(), tenant.slug);
        return (Outcome::Failed, evidence);
    }
    let limit_ms = match backup::policy::of(state, &tenant.id).drill_every_ms {
        0 => AGE_MAX_MS,
        every_ms => AGE_MAX_MS.min(2 * every_ms),
    };
    // The full text reads: "the last drill passed. It is 3 days old, and the limit is ...".
    age("the last drill passed. It", drill.at, limit_ms, now)
}

fn residency(state: &State, tenant: &Tenant, locations: &[Location], seen: Observed<'_>) -> Vec<Observation> {
    let problem = |place: &Location| match &place.region {
        Some(region) if tenant.regions.contains(region) => None,
        Some(region) => Some((
            Outcome::Failed,
            format!("{} {} is in region {region}, which is not allowed", place.kind, place.name),
        )),
        None => {
            Some((Outcome::NotChecked, format!("the region of {} {} is not known", place.kind, place.name)))
        }
    };
    let mut all: Vec<_> = locations.iter().filter_map(problem).collect();
    all.sort();
    all.dedup();
    if all.is_empty() {
        let evidence = format!("all {} locations are in allowed regions", locations.len());
        all.push((Outcome::Passed, evidence));
    }
    for group in locations::holders(state, tenant).filter(|group| state.is_external(&group.name)) {
        let evidence = format!(
            "the server of the external group {}, its replicas and its backups are where the provider keeps them",
            group.name
        );
        all.push((Outcome::NotChecked, evidence));
    }
    all.extend(former_groups(state, tenant, seen.family, seen.now));
    for (name, _) in seen.family.exports.keys().filter(|(_, masked)| !masked) {
        let evidence = format!("{name} was exported in the period, and Reeve cannot see where the files are");
        all.push((Outcome::NotChecked, evidence));
    }
    if seen.family.incomplete.is_some() || seen.access.incomplete.is_some() {
        let evidence = "the audit log was not searched in full for clones and exports";
        all.push((Outcome::NotChecked, evidence.to_owned()));
    }
    let fleet = state.audit_store.used.last().and_then(|used| used.find(state));
    let fleet = fleet
        .map_or_else(String::new, |store| format!(" and in store {} in region {}", store.name, store.region));
    let evidence = format!(
        "not counted: the registry's own records of the tenant, which are on every registry node{fleet}"
    );
    all.push((Outcome::Passed, evidence));
    all
}

/// What may remain on the former groups in regions that the tenant does not allow.
fn former_groups(state: &State, tenant: &Tenant, family: &Family, now: Stamp) -> Vec<Observation> {
    let mut all = Vec::new();
    let relatives = family.relatives.iter().filter(|one| !one.masked && !one.hidden).map(|one| &one.id);
    let ids = relatives.filter(|id| !state.tenants.contains_key(*id)).chain([&tenant.id]);
    let mut visits: Vec<_> = ids.flat_map(|id| location_history::of(state, id, now)).collect();
    // One visit for each group, and an abandoned one if there is any.
    visits.sort_by_key(|visit| (visit.group.clone(), !visit.is_abandoned));
    visits.dedup_by_key(|visit| visit.group.clone());
    for visit in visits {
        let name = &visit.group;
        if state.groups.get(name).is_none_or(|group| tenant.regions.contains(&group.region)) {
            continue;
        }
        all.push(if visit.is_abandoned {
            (
                Outcome::NotChecked,
                format!("the database on the former group {name} may never have been dropped"),
            )
        } else if state.is_external(name) {
            (Outcome::NotChecked, format!("the provider of the former group {name} may still have backups"))
        } else {
            (
                Outcome::Passed,
                format!("not counted: freed blocks and recycled WAL files on the former group {name}"),
            )
        });
    }
    if state.location_history.unread_until.is_some() {
        let evidence =
            "the moves and restores from before the upgrade to release 0.4 have not all been read yet";
        all.push((Outcome::NotChecked, evidence.to_owned()));
    }
    all
}

fn database_audit(state: &State, tenant: &Tenant, seen: Observed<'_>) -> Vec<Observation> {
    if let Some(why) = features::obstacle(state, &tenant.placement.group, Feature::AuditLog) {
        return vec![(Outcome::NotChecked, why)];
    }
    let kinds =
        [Kind::AuditLoggingChanged, Kind::AuditLogGap, Kind::AuditLogSilent, Kind::AuditRecordsNotStored];
    let one = |member: &Member| {
        let name = &member.name;
        let mut alerts = kinds.iter().filter_map(|kind| state.alerts.get(&alert::id(*kind, name.as_str())));
        if let Some(why) = member.never_reported(state) {
            (Outcome::NotChecked, why)
        } else if let Some(open) = alerts.find(|alert| alert.is_open()) {
            (Outcome::Failed, format!("{name} has the alert {}", open.kind.name()))
        } else if !seen.liveness.has_recent_heartbeat(name, seen.now) {
            (Outcome::NotChecked, format!("the agent of {name} is silent"))
        } else if !state.audit_store.members.contains_key(name) {
            (Outcome::NotChecked, format!("no record of {name} is known to be in the audit store yet"))
        } else {
            (Outcome::Passed, format!("{name} sends its audit records, with no alert about them"))
        }
    };
    let group = state.groups.get(&tenant.placement.group);
    let mut all: Vec<_> = group.iter().flat_map(|group| &group.members).map(one).collect();
    let options = state.schemas.get(&tenant.schema.channel).and_then(|channel| channel.options());
    if options.is_some_and(|options| !options.audited_tables.is_empty())
        && versions::lacks_repeatables(state, tenant)
    {
        let evidence = format!(
            "the tenant's channel audits tables, but the latest push has not reached the tenant; \
             run `reeve tenant migrate {}`",
            tenant.slug
        );
        all.push((Outcome::Failed, evidence));
    }
    all
}

/// The audit log has no record of what an adopted database's old logins do.
fn old_logins(state: &State, tenant: &Tenant) -> Option<Observation> {
    let evidence = "the tenant is not sealed, and the audit log does not record the access of its old logins";
    state.is_unsealed(tenant).then(|| (Outcome::NotChecked, evidence.to_owned()))
}

/// Passes if the audit log covers the whole period. Reeve only reports which principals had access; the auditor
/// decides whether that access was justified.
fn access_record(log: &AccessLog, accesses: &[Access]) -> Observation {
    if let Some(why) = &log.incomplete {
        return (Outcome::NotChecked, why.clone());
    }
    let actors: std::collections::BTreeSet<_> = accesses.iter().map(|access| &access.actor).collect();
    let evidence = format!("the audit log covers the period; principals that had access: {}", actors.len());
    (Outcome::Passed, evidence)
}
