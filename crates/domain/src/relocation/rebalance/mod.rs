//! Plans online moves that even out the groups' size and load. A plan is not stored. Each planned move runs as an
//! ordinary move.

mod figures;
mod rules;
pub mod search;

use std::collections::{BTreeMap, BTreeSet};

use self::figures::Figures;
pub use self::figures::{Measurements, SETTLED_MS};
use self::rules::Rules;
use self::search::{Limits, Measure, Uneven, Usage};
use crate::group::Group;
use crate::ids::{Stamp, TenantId};
use crate::machine::state::State;
use crate::tenant::Tenant;
use crate::text::bytes_from_mib;
use crate::values::Name;

/// The scope and limits of a rebalance.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// Only the groups of this region take part.
    pub region: Option<Name>,
    /// These tenants stay where they are.
    pub excluded: BTreeSet<TenantId>,
    /// The unhealthy tenants, each with a description of its problem. They also stay where they are.
    pub unhealthy: BTreeMap<TenantId, String>,
    /// The search chooses these tenants first. This lets a caller keep a move in the plan while the move awaits
    /// approval, even if the load changes.
    pub preferred: BTreeSet<TenantId>,
    pub limits: Limits,
}

/// The proposed moves, and what they would change.
#[derive(Debug, Default)]
pub struct Plan<'a> {
    pub moves: Vec<Move<'a>>,
    /// The groups, sorted by name. An error explains why the rebalance leaves that group out.
    pub groups: Vec<(&'a Group, Result<Balance, String>)>,
    /// One sentence for each imbalance that remains after the moves, with the cause.
    pub uneven: Vec<String>,
    /// The tenants that must stay although moving them would help. Maps each slug to the reason: the tenant is
    /// unhealthy, or its last move failed.
    pub staying: BTreeMap<String, String>,
    /// The plan stopped at the request's limit on moves, although more moves would help.
    pub is_limited: bool,
}

/// One proposed move.
#[derive(Debug)]
pub struct Move<'a> {
    pub tenant: &'a Tenant,
    pub to: &'a Name,
    pub usage: Usage,
    /// One sentence that explains the move. The figures in it assume that the plan's earlier moves have been made.
    pub reason: String,
}

/// A group's figures before and after the moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Balance {
    pub before: Totals,
    pub after: Totals,
    /// The size of the group's smallest data disk. `None` if the group's agents report no data disk.
    pub disk_bytes: Option<u64>,
    /// The period over which the group's load is averaged.
    pub window_ms: u64,
}

/// The number of a group's tenants, and their total usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub tenants: usize,
    pub usage: Usage,
}

impl Request {
    /// The groups that take part.
    pub fn groups<'a>(&self, state: &'a State) -> impl Iterator<Item = &'a Group> {
        let all = state.groups.values();
        all.filter(|group| self.region.as_ref().is_none_or(|region| group.region == *region))
    }
}

/// A copy of the figures that a plan is made from. Copying them is quick, and lets the caller release its lock on the
/// measurements before the search.
pub struct Survey<'a> {
    state: &'a State,
    request: &'a Request,
    now: Stamp,
    checked: Vec<Figures<'a>>,
    left_out: Vec<(&'a Group, Result<Balance, String>)>,
}

impl<'a> Survey<'a> {
    /// Copies the figures of the groups that the request covers.
    pub fn take(state: &'a State, request: &'a Request, measured: Measurements<'_>) -> Survey<'a> {
        let (mut checked, mut left_out) = (Vec::new(), Vec::new());
        for group in request.groups(state) {
            match figures::of(state, group, measured) {
                Ok(figures) => checked.push(figures),
                Err(why) => left_out.push((group, Err(why))),
            }
        }
        Survey { state, request, now: measured.now, checked, left_out }
    }

    /// Searches for the moves.
    pub fn plan(self) -> Plan<'a> {
        let checked = &self.checked;
        let groups: Vec<_> = checked.iter().map(|figures| figures.limits.clone()).collect();
        let (mut rows, mut tenants) = (Vec::new(), Vec::new());
        for (group, figures) in checked.iter().enumerate() {
            for &(tenant, usage) in &figures.tenants {
                let regions = &tenant.regions;
                rows.push(tenant);
                tenants.push(search::Tenant {
                    group,
                    regions,
                    usage,
                    is_preferred: self.request.preferred.contains(&tenant.id),
                });
            }
        }
        let mut rules = Rules::new(self.state, self.request, self.now);
        let mut check = |tenant: usize, to: usize| {
            rules.check(rows[tenant], checked[tenants[tenant].group].group, checked[to].group)
        };
        let found = search::search(&groups, &tenants, self.request.limits, &mut check);

        let mut balances: Vec<(&Group, Balance)> = checked.iter().map(|f| (f.group, balance(f))).collect();
        let mut moves = Vec::new();
        for step in found.moves {
            let (from, usage) = (tenants[step.tenant].group, tenants[step.tenant].usage);
            moves.push(Move {
                tenant: rows[step.tenant],
                to: &checked[step.to].group.name,
                usage,
                reason: reason(&balances[from], &balances[step.to], step.balances, usage),
            });
            let source = &mut balances[from].1.after;
            (source.tenants, source.usage) = (source.tenants - 1, source.usage.minus(usage));
            let target = &mut balances[step.to].1.after;
            (target.tenants, target.usage) = (target.tenants + 1, target.usage.plus(usage));
        }
        let uneven = found.uneven.iter().map(|pair| remaining(&balances, pair)).collect();
        let mut groups = self.left_out;
        groups.extend(balances.into_iter().map(|(group, balance)| (group, Ok(balance))));
        groups.sort_by(|a, b| a.0.name.cmp(&b.0.name));
        Plan { moves, groups, uneven, staying: rules.staying, is_limited: found.is_limited }
    }
}

fn balance(figures: &Figures<'_>) -> Balance {
    let usages = figures.tenants.iter().map(|(_, usage)| *usage);
    let totals = Totals { tenants: figures.tenants.len(), usage: usages.fold(Usage::default(), Usage::plus) };
    Balance {
        before: totals,
        after: totals,
        disk_bytes: figures.limits.disk_bytes,
        window_ms: figures.window_ms,
    }
}

fn reason(from: &(&Group, Balance), to: &(&Group, Balance), measure: Measure, usage: Usage) -> String {
    let moved = match measure {
        Measure::Size => bytes_from_mib(usage.bytes),
        Measure::Load => percent(usage.load_ms),
    };
    let region = match from.0.region == to.0.region {
        true => String::new(),
        false => format!(" to region {}, which the tenant allows", to.0.region),
    };
    format!("{}; this moves {moved}{region}", comparison(from, to, measure))
}

fn remaining(balances: &[(&Group, Balance)], pair: &Uneven) -> String {
    let why = pair.obstacle.as_deref();
    let why = why.unwrap_or("no tenant's move would even them out by enough");
    let compared = comparison(&balances[pair.high], &balances[pair.low], pair.measure);
    format!("{compared}, but {why}")
}

fn comparison(high: &(&Group, Balance), low: &(&Group, Balance), measure: Measure) -> String {
    let (verb, disks_differ) = match measure {
        Measure::Size => ("holds", high.1.disk_bytes != low.1.disk_bytes),
        Measure::Load => ("has a load of", false),
    };
    let describe = |(group, balance): &(&Group, Balance)| {
        let amount = match measure {
            Measure::Size => bytes_from_mib(balance.after.usage.bytes),
            Measure::Load => percent(balance.after.usage.load_ms),
        };
        match balance.disk_bytes.filter(|_| disks_differ) {
            Some(disk) => format!("{} {verb} {amount} on a disk of {}", group.name, bytes_from_mib(disk)),
            None => format!("{} {verb} {amount}", group.name),
        }
    };
    format!("{} and {}", describe(high), describe(low))
}

/// Formats load as a percentage, where 100% is one statement that runs all the time.
fn percent(load_ms: u64) -> String {
    format!("{:.0} %", load_ms as f64 / 10.0)
}
