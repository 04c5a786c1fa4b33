//! Merges the findings of many tenants and members, and adds the remedy to each.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{Finding, Inspection, Kind, index_hash};
use crate::ids::TenantId;
use crate::machine::state::State;
use crate::monitoring::health::long;
use crate::values::Name;

/// The most findings of one kind that are reported. An agent's answer must stay below the registry's request limit.
pub const PER_KIND_MAX: usize = 50;
/// The most tenants that one piece of advice names.
pub const EXAMPLES_MAX: usize = 5;
/// A shorter time may miss a weekly job that needs an index.
const OBSERVED_ENOUGH_S: u64 = 7 * 86_400;

/// The same finding in one or more tenants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Merged {
    /// The finding of the most affected tenant.
    pub finding: Finding,
    pub tenant_count: u32,
    /// The most affected tenants with their [`Finding::bytes`], the largest first.
    pub worst: Vec<(u64, TenantId)>,
    /// The shortest time that the statistics of these tenants cover.
    pub observed_s: u64,
}

/// The findings of several tenants. Its size depends on the number of different findings, not on the number of tenants.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// By kind, object and SQL.
    merged: BTreeMap<(Kind, String, String), Merged>,
    /// The hashes of the indexes that any tenant uses or needs.
    pub used_indexes: BTreeSet<u64>,
    /// Whether findings were left out because there were too many.
    pub is_truncated: bool,
}

/// The tenants that a check covers.
#[derive(Clone, Copy, Debug)]
pub struct Scope<'a> {
    /// `None` if only one tenant was asked for.
    pub channel: Option<&'a Name>,
    /// Whether every tenant of a channel was checked on every server that may run its queries, and none was migrated
    /// within [`NEW_INDEX_MS`](super::NEW_INDEX_MS). Only then is an index called unused.
    pub is_complete: bool,
}

/// One problem and its remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advice {
    pub finding: Finding,
    pub remedy: &'static str,
    /// The remedy, if a `reeve` command can apply it.
    pub command: String,
    pub tenant_count: u32,
    /// The slugs of the most affected tenants.
    pub tenants: Vec<String>,
}

impl Summary {
    /// Adds one tenant, whose statistics cover the last `observed_s` seconds.
    pub fn add_tenant(&mut self, tenant: &TenantId, inspection: Inspection, observed_s: u64) {
        self.used_indexes.extend(inspection.used_indexes);
        let mut findings = inspection.findings;
        // Partitions repeat a finding. Count the tenant once, with its largest partition.
        findings.sort_by_key(|finding| Reverse(finding.bytes));
        let mut seen = BTreeSet::new();
        for finding in findings.into_iter().filter(|finding| seen.insert(key(finding))) {
            let worst = vec![(finding.bytes, tenant.clone())];
            self.add(Merged { finding, tenant_count: 1, worst, observed_s });
        }
    }

    pub fn add(&mut self, other: Merged) {
        let key = key(&other.finding);
        let Some(known) = self.merged.get_mut(&key) else {
            self.merged.insert(key, other);
            return;
        };
        if other.worst.first() > known.worst.first() {
            known.finding = other.finding;
        }
        known.tenant_count = known.tenant_count.saturating_add(other.tenant_count);
        known.observed_s = known.observed_s.min(other.observed_s);
        known.worst.extend(other.worst);
        known.worst.sort();
        known.worst.reverse();
        known.worst.truncate(EXAMPLES_MAX);
    }

    /// Adds the summary of a member of `group`. A standby has the same tables as its primary, so a standby only
    /// contributes the use of indexes, and the time for which that use was observed.
    pub fn add_member(&mut self, member: Summary, group: &Name, is_primary: bool) {
        self.used_indexes.extend(member.used_indexes);
        self.is_truncated |= is_primary && member.is_truncated;
        for mut merged in member.merged.into_values() {
            if merged.finding.table.is_empty() {
                merged.finding.object = format!("{} on group {group}", merged.finding.object);
            }
            if is_primary {
                self.add(merged);
            } else if merged.finding.kind == Kind::UnusedIndex {
                self.add(Merged { tenant_count: 0, worst: Vec::new(), ..merged });
            }
        }
    }

    /// Returns the largest findings of each kind, without the indexes that turned out to be used. Sets `is_truncated`
    /// if there are more findings.
    pub fn largest(&mut self) -> Vec<Merged> {
        let is_used = |finding: &Finding| {
            finding.kind == Kind::UnusedIndex && self.used_indexes.contains(&index_hash(&finding.object))
        };
        let mut all: Vec<&Merged> =
            self.merged.values().filter(|one| one.tenant_count > 0 && !is_used(&one.finding)).collect();
        all.sort_by_key(|one| (one.finding.kind, Reverse(one.finding.bytes)));
        let kinds = all.chunk_by(|one, next| one.finding.kind == next.finding.kind);
        let kept: Vec<Merged> =
            kinds.flat_map(|kind| kind.iter().take(PER_KIND_MAX)).map(|&one| one.clone()).collect();
        self.is_truncated |= kept.len() < all.len();
        kept
    }

    /// The advice, in the order in which it is shown.
    pub fn advice(&mut self, state: &State, scope: Scope<'_>) -> Vec<Advice> {
        if !scope.is_complete {
            self.merged.retain(|(kind, _, _), _| *kind != Kind::UnusedIndex);
        }
        self.largest().into_iter().map(|merged| advise(state, merged, scope.channel)).collect()
    }
}

fn key(finding: &Finding) -> (Kind, String, String) {
    (finding.kind, finding.object.clone(), finding.sql.clone())
}

fn advise(state: &State, merged: Merged, channel: Option<&Name>) -> Advice {
    let Merged { mut finding, tenant_count, worst, observed_s } = merged;
    let slug =
        |id: &TenantId| state.tenants.get(id).map_or_else(|| id.to_string(), |one| one.slug.to_string());
    let tenants: Vec<String> = worst.iter().map(|(_, id)| slug(id)).collect();
    if finding.kind == Kind::UnusedIndex {
        finding.evidence = format!(
            "No tenant has scanned the index on any member in the last {}, or since the index was built. {}",
            long(observed_s.saturating_mul(1_000)),
            finding.evidence
        );
    }
    let verb = match finding.kind {
        Kind::StaleStatistics => Some("analyze"),
        Kind::DeadRows => Some("vacuum"),
        Kind::TableBloat => Some("vacuum --full"),
        Kind::IndexBloat => Some("reindex"),
        _ => None,
    };
    // `vacuum --full` blocks the table, so never propose it for tenants that may not need it.
    let selection = match channel {
        Some(channel) if tenant_count as usize > tenants.len() && finding.kind != Kind::TableBloat => {
            format!("--channel {channel}")
        }
        _ => tenants.join(" "),
    };
    let table = finding.table.replace('\'', r"'\''");
    let command = verb.map(|verb| format!("reeve maintain {verb} {selection} --table '{table}'"));
    let remedy = remedy(&finding, observed_s);
    Advice { finding, remedy, command: command.unwrap_or_default(), tenant_count, tenants }
}

fn remedy(finding: &Finding, observed_s: u64) -> &'static str {
    match finding.kind {
        Kind::AutovacuumOff if finding.table.is_empty() => {
            "Set autovacuum=on with `reeve group config set`, or at the provider of an external server."
        }
        Kind::AutovacuumOff => "Turn autovacuum on again in a migration.",
        Kind::InvalidIndex if finding.sql.is_empty() => {
            "Build the index on each partition that lacks it, and attach it with ALTER INDEX … ATTACH PARTITION."
        }
        Kind::InvalidIndex => {
            "Repair this in a migration. A unique index can be rebuilt only after its duplicate rows are removed. \
             If no migration creates the index, drop the index instead."
        }
        Kind::UnindexedForeignKey if finding.object.starts_with(&format!("{} (", finding.table)) => {
            "Create an index in a migration."
        }
        // The object is a partitioned table, and the finding's table is one of its partitions.
        Kind::UnindexedForeignKey => {
            "Create an index in a migration. The build blocks writes, unless each partition has such an index already."
        }
        Kind::RepeatedScans => {
            "An index is probably missing. Find the statement with `reeve tenant activity` or `reeve tenant errors`. \
             If the statement needs only a few rows, index the columns of its condition in a migration."
        }
        Kind::StaleStatistics => "Analyze the table.",
        Kind::DeadRows => {
            "Vacuum the table. If the dead rows remain, an old transaction or a replication slot holds vacuum back."
        }
        Kind::TableBloat => {
            "New rows will reuse the space. To free it now, rewrite the table, which blocks its reads and writes."
        }
        Kind::IndexBloat => "Rebuild the table's indexes, which blocks neither reads nor writes.",
        Kind::DuplicateIndex => "Drop the duplicate in a migration.",
        Kind::UnusedIndex if observed_s < OBSERVED_ENOUGH_S => {
            "The index may be new, or a weekly job may need it. Drop it in a migration after a week without use."
        }
        Kind::UnusedIndex => "Drop the index in a migration, unless the index is new or a rare job needs it.",
    }
}
