//! Searches for a small set of moves that evens out the groups' size and load. The search sees only numbers. The
//! caller decides where a tenant may go.
//!
//! The search reduces a cost, which is the sum of the squares of every group's size and load. Each step takes the
//! two groups that differ most, and moves the tenant that lowers the cost most. The cost falls with every step, so the
//! search terminates. Moves that have become unnecessary are then dropped.
//!
//! Finding the smallest set of moves is NP-hard, so a plan may have a few more moves than necessary.

use std::collections::BTreeSet;

use crate::values::Name;

/// The smallest difference in load that is worth a move. It equals one statement that runs a quarter of the time.
pub const MIN_LOAD_GAP_MS: u64 = 250;
/// A gain below this is a rounding error.
const MIN_GAIN: f64 = 1e-12;
/// The search stops after `max_moves * STEPS_PER_MOVE` steps. It needs this separate limit because some steps add no
/// move. They only change the target of a move that is already planned.
const STEPS_PER_MOVE: usize = 10;

/// What is evened out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    Size,
    Load,
}

const MEASURES: [Measure; 2] = [Measure::Size, Measure::Load];

/// The size and load of one tenant, or of all tenants of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub bytes: u64,
    /// Milliseconds spent in statements per second.
    pub load_ms: u64,
}

/// The thresholds below which groups count as even, and the maximum number of moves in a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Two groups are even while their difference is at most this percentage of the higher figure.
    pub tolerance_percent: u32,
    /// The smallest difference in size that is worth a move.
    pub min_size_gap_bytes: u64,
    pub max_moves: usize,
}

/// A group that takes part in the rebalance.
#[derive(Clone, Debug)]
pub struct Group<'a> {
    pub region: &'a Name,
    /// A group with a larger disk gets a larger share of the data. `None`: assume the mean of the other groups' disks.
    pub disk_bytes: Option<u64>,
    /// The total size of the databases that the group can still take. Space that departing tenants would free is not
    /// counted, so that the moves can run in any order.
    pub room_bytes: u64,
    /// The number of databases that may still arrive.
    pub room_databases: usize,
    /// The group's load has been measured for long enough to justify a move.
    pub is_load_settled: bool,
}

/// A tenant of a group that takes part in the rebalance.
#[derive(Clone, Debug)]
pub struct Tenant<'a> {
    pub group: usize,
    pub regions: &'a [Name],
    pub usage: Usage,
    /// The search chooses a preferred tenant first, provided that its move helps. This applies even if moving another
    /// tenant would help more.
    pub is_preferred: bool,
}

/// Checks whether a tenant may move to another group. The arguments are the tenant's index and the target group's
/// index. The error explains why the tenant may not move.
pub type Check<'a> = &'a mut dyn FnMut(usize, usize) -> Result<(), String>;

/// One move of a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    pub tenant: usize,
    pub to: usize,
    pub balances: Measure,
}

/// Two groups that the plan leaves uneven.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Uneven {
    pub high: usize,
    pub low: usize,
    pub measure: Measure,
    /// The obstacle to the move that would help most. `None`: no move would help enough.
    pub obstacle: Option<String>,
}

/// The result of a search.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SearchResult {
    /// A tenant moves at most once.
    pub moves: Vec<Move>,
    /// The search stopped at `max_moves`.
    pub is_limited: bool,
    /// The remaining imbalances, at most one for each group and measure. Empty if `is_limited` is set.
    pub uneven: Vec<Uneven>,
}

/// Finds the moves.
pub fn search(
    groups: &[Group<'_>],
    tenants: &[Tenant<'_>],
    limits: Limits,
    check: Check<'_>,
) -> SearchResult {
    let mut search = Search::new(groups, tenants, limits, check);
    let mut moves: Vec<Move> = Vec::new();
    let mut steps = 0;
    while let Some(step) = search.next_move() {
        if moves.len() >= limits.max_moves || steps >= limits.max_moves * STEPS_PER_MOVE {
            return SearchResult { moves, is_limited: true, uneven: Vec::new() };
        }
        steps += 1;
        search.place(step.tenant, step.to);
        moves.retain(|earlier| earlier.tenant != step.tenant);
        moves.extend((step.to != tenants[step.tenant].group).then_some(step));
    }
    moves.retain(|step| !search.undo_if_needless(*step));
    SearchResult { moves, is_limited: false, uneven: search.uneven() }
}

impl Usage {
    fn of(self, measure: Measure) -> f64 {
        match measure {
            Measure::Size => self.bytes as f64,
            Measure::Load => self.load_ms as f64,
        }
    }

    /// Adds `other` to this usage.
    pub fn plus(self, other: Usage) -> Usage {
        Usage {
            bytes: self.bytes.saturating_add(other.bytes),
            load_ms: self.load_ms.saturating_add(other.load_ms),
        }
    }

    /// Subtracts `other` from this usage.
    pub fn minus(self, other: Usage) -> Usage {
        Usage {
            bytes: self.bytes.saturating_sub(other.bytes),
            load_ms: self.load_ms.saturating_sub(other.load_ms),
        }
    }
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { tolerance_percent: 20, min_size_gap_bytes: 1 << 30, max_moves: 100 }
    }
}

impl Limits {
    fn min_gap(self, measure: Measure) -> f64 {
        let gap = Usage { bytes: self.min_size_gap_bytes, load_ms: MIN_LOAD_GAP_MS };
        gap.of(measure)
    }

    fn tolerance(self) -> f64 {
        f64::from(self.tolerance_percent) / 100.0
    }
}

/// A group's state after the moves that have been planned so far.
#[derive(Clone, Default)]
struct Planned {
    tenants: BTreeSet<usize>,
    usage: Usage,
    arriving_bytes: u64,
    arriving_databases: usize,
    /// The size of the group's disk, divided by the mean disk size of all groups.
    disk_share: f64,
    /// The value of `Search::clock` when this group last changed.
    changed: u32,
}

struct Search<'a> {
    groups: &'a [Group<'a>],
    tenants: &'a [Tenant<'a>],
    limits: Limits,
    check: Check<'a>,
    planned: Vec<Planned>,
    placed: Vec<usize>,
    /// A typical group's size and load. Each measure is divided by its scale, so that size and load are comparable.
    scales: [f64; 2],
    clock: u32,
    /// For each source, target and measure, the value of `clock` when the search last found no move. The search skips
    /// that combination until one of the two groups changes.
    exhausted: Vec<[u32; 2]>,
}

impl<'a> Search<'a> {
    fn new(groups: &'a [Group<'a>], tenants: &'a [Tenant<'a>], limits: Limits, check: Check<'a>) -> Self {
        let disks: Vec<f64> = groups.iter().filter_map(|g| Some(g.disk_bytes? as f64)).collect();
        let mean_disk = disks.iter().sum::<f64>() / disks.len().max(1) as f64;
        let empty = |group: &Group<'_>| Planned {
            disk_share: group.disk_bytes.map_or(1.0, |bytes| bytes as f64 / mean_disk),
            changed: 1,
            ..Planned::default()
        };
        let mut planned: Vec<Planned> = groups.iter().map(empty).collect();
        let mut total = Usage::default();
        for (index, tenant) in tenants.iter().enumerate() {
            let group = &mut planned[tenant.group];
            group.tenants.insert(index);
            group.usage = group.usage.plus(tenant.usage);
            total = total.plus(tenant.usage);
        }
        // Each scale has a lower bound. Without it, tiny differences in one measure, such as the load of an idle fleet,
        // could outweigh the other measure.
        let scale = |measure| {
            let mean = total.of(measure) / groups.len().max(1) as f64;
            mean.max(limits.min_gap(measure) / limits.tolerance()).max(1.0)
        };
        Search {
            groups,
            tenants,
            limits,
            check,
            planned,
            placed: tenants.iter().map(|tenant| tenant.group).collect(),
            scales: MEASURES.map(scale),
            clock: 1,
            exhausted: vec![[0; 2]; groups.len() * groups.len()],
        }
    }

    fn next_move(&mut self) -> Option<Move> {
        let best = MEASURES.map(|measure| self.next_move_for(measure));
        let best = best.into_iter().flatten().max_by(|a, b| a.0.total_cmp(&b.0));
        best.map(|(_, step)| step)
    }

    /// The best move for one measure, and its gain. Sources are tried from the highest figure down, and targets from
    /// the lowest figure up. The first pair that has a useful move is chosen.
    fn next_move_for(&mut self, measure: Measure) -> Option<(f64, Move)> {
        let order = self.lowest_first(measure);
        for &from in order.iter().rev() {
            for &to in &order {
                if !self.is_above(from, to, measure) {
                    break;
                }
                let pair = from * self.groups.len() + to;
                let changed = self.planned[from].changed.max(self.planned[to].changed);
                if self.exhausted[pair][measure as usize] >= changed {
                    continue;
                }
                match self.best_move(from, to, measure) {
                    Some(found) => return Some(found),
                    None => self.exhausted[pair][measure as usize] = self.clock,
                }
            }
        }
        None
    }

    /// The best move between two groups. Returns `None` if all the allowed moves together would narrow the gap by less
    /// than the tolerance. Without this rule, a group with one huge tenant would lose all its small tenants, for
    /// almost no gain.
    fn best_move(&mut self, from: usize, to: usize, balances: Measure) -> Option<(f64, Move)> {
        let mut missing = self.tolerated(from, balances);
        let mut best: Option<(f64, Move)> = None;
        for (tenant, narrows, gain) in self.useful(from, to, balances) {
            let rank = |tenant: usize, gain: f64| (self.tenants[tenant].is_preferred, gain);
            let is_better = best.is_none_or(|(known, step)| rank(tenant, gain) > rank(step.tenant, known));
            if (is_better || missing > 0.0) && self.admit(tenant, to).is_ok() {
                missing -= narrows;
                if is_better {
                    best = Some((gain, Move { tenant, to, balances }));
                }
            }
        }
        best.filter(|_| missing <= 0.0)
    }

    /// The tenants whose move would help. Each tuple has the tenant's index, the amount by which the move narrows the
    /// gap, and the move's gain summed over both measures.
    fn useful(&self, from: usize, to: usize, measure: Measure) -> Vec<(usize, f64, f64)> {
        let gaps = MEASURES.map(|m| self.level(from, m) - self.level(to, m));
        let per_unit = MEASURES.map(|m| 1.0 / self.share(from, m) + 1.0 / self.share(to, m));
        let (gap, tolerated) = (gaps[measure as usize], self.tolerated(from, measure));
        if !self.is_known(from, measure) || !self.is_known(to, measure) {
            return Vec::new();
        }
        let useful = self.planned[from].tenants.iter().filter_map(|&index| {
            let tenant = &self.tenants[index];
            if !tenant.regions.contains(self.groups[to].region) {
                return None;
            }
            let left = gap - tenant.usage.of(measure) * per_unit[measure as usize];
            let narrows = gap - left.abs();
            let gains = MEASURES.map(|m| {
                let (amount, at) = (tenant.usage.of(m), m as usize);
                amount * (2.0 * gaps[at] - amount * per_unit[at]) / self.scales[at].powi(2)
            });
            let gain = gains[0] + gains[1];
            // Skip a move that only swaps which group is higher. After such a move, the slightest change in the
            // figures would make the next plan move the tenant back.
            let helps = narrows > 0.0 && (left >= 0.0 || narrows >= tolerated);
            (helps && gain > MIN_GAIN).then_some((index, narrows, gain))
        });
        useful.collect()
    }

    fn admit(&mut self, tenant: usize, to: usize) -> Result<(), String> {
        let Tenant { group: home, usage, .. } = &self.tenants[tenant];
        if *home == to {
            return Ok(());
        }
        (self.check)(tenant, to)?;
        let (group, planned) = (&self.groups[to], &self.planned[to]);
        if planned.arriving_databases >= group.room_databases {
            return Err("the target would be full".to_owned());
        }
        if planned.arriving_bytes.saturating_add(usage.bytes) > group.room_bytes {
            return Err("the target would be short of disk space".to_owned());
        }
        Ok(())
    }

    fn place(&mut self, tenant: usize, to: usize) {
        let (home, usage) = (self.tenants[tenant].group, self.tenants[tenant].usage);
        let from = std::mem::replace(&mut self.placed[tenant], to);
        self.clock += 1;
        let source = &mut self.planned[from];
        source.tenants.remove(&tenant);
        (source.usage, source.changed) = (source.usage.minus(usage), self.clock);
        if from != home {
            source.arriving_bytes = source.arriving_bytes.saturating_sub(usage.bytes);
            source.arriving_databases -= 1;
        }
        let target = &mut self.planned[to];
        target.tenants.insert(tenant);
        (target.usage, target.changed) = (target.usage.plus(usage), self.clock);
        if to != home {
            target.arriving_bytes = target.arriving_bytes.saturating_add(usage.bytes);
            target.arriving_databases += 1;
        }
    }

    /// Undoes a move to test whether it is needed. If its two groups are still even and the search finds no other move
    /// to make, the move stays undone and the result is true. Otherwise the move is made again.
    fn undo_if_needless(&mut self, step: Move) -> bool {
        let home = self.tenants[step.tenant].group;
        self.place(step.tenant, home);
        let is_even = !MEASURES.iter().any(|m| self.is_above(home, step.to, *m));
        let is_needless = is_even && self.next_move().is_none();
        if !is_needless {
            self.place(step.tenant, step.to);
        }
        is_needless
    }

    /// Finds the remaining imbalances. Each group is compared with the possible target that has the lowest figure. The
    /// possible targets of a group are in its own region, or in a region that one of its tenants allows.
    fn uneven(&mut self) -> Vec<Uneven> {
        let mut found = Vec::new();
        for measure in MEASURES {
            let mut order = self.lowest_first(measure);
            order.retain(|group| self.is_known(*group, measure));
            for &high in order.iter().rev() {
                let tenants = self.planned[high].tenants.iter();
                let allowed = tenants.flat_map(|tenant| self.tenants[*tenant].regions);
                let regions: BTreeSet<&Name> = allowed.chain([self.groups[high].region]).collect();
                let lowest = order.iter().find(|low| regions.contains(self.groups[**low].region));
                let Some(&low) = lowest.filter(|low| self.is_above(high, **low, measure)) else {
                    continue;
                };
                let mut useful = self.useful(high, low, measure);
                useful.sort_by(|a, b| b.2.total_cmp(&a.2));
                let mut tenants = useful.into_iter().map(|(tenant, ..)| tenant);
                found.push(Uneven {
                    high,
                    low,
                    measure,
                    obstacle: tenants.find_map(|tenant| self.admit(tenant, low).err()),
                });
            }
        }
        found
    }

    fn lowest_first(&self, measure: Measure) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.groups.len()).collect();
        order.sort_by(|a, b| self.level(*a, measure).total_cmp(&self.level(*b, measure)));
        order
    }

    fn is_above(&self, high: usize, low: usize, measure: Measure) -> bool {
        self.level(high, measure) - self.level(low, measure) > self.tolerated(high, measure)
    }

    /// The largest gap between this group's figure and a lower figure that still counts as even.
    fn tolerated(&self, group: usize, measure: Measure) -> f64 {
        (self.level(group, measure) * self.limits.tolerance()).max(self.limits.min_gap(measure))
    }

    fn is_known(&self, group: usize, measure: Measure) -> bool {
        measure == Measure::Size || self.groups[group].is_load_settled
    }

    fn level(&self, group: usize, measure: Measure) -> f64 {
        self.planned[group].usage.of(measure) / self.share(group, measure)
    }

    fn share(&self, group: usize, measure: Measure) -> f64 {
        match measure {
            Measure::Size => self.planned[group].disk_share,
            Measure::Load => 1.0,
        }
    }
}
