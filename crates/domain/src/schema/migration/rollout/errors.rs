//! Compares the errors of migrated tenants with their errors before the migration, and pauses a rollout that has too
//! many new errors.

use super::{Move, Rollout, Stage, Status, counters};
use crate::ids::Stamp;
use crate::machine::state::{Change, State};
use crate::tenant::Tenant;
use crate::tenant::errors::{Cause, ErrorCount, ErrorKind, KEPT_MS, TenantErrors};
use crate::tenant::traffic::NOT_READ;

/// How many tenants of one wave are watched.
const WATCHED_MAX: usize = 50;
/// How long after a migration its errors can be compared. The agents must still have an equally long time before it.
const COMPARABLE_MS: u64 = KEPT_MS / 2;
/// How long a rollout waits after the soak time for counts that are missing, for example while an agent reconnects.
const GRACE_MS: u64 = 15_000;
/// How many new errors a tenant may have in a rollout that has no `max_errors`.
const ALLOWED_DEFAULT: u32 = 5;

/// A migrated tenant whose errors a rollout watches.
#[derive(Clone, Copy, Debug)]
pub struct Watched<'a> {
    pub tenant: &'a Tenant,
    /// When the tenant's migration began.
    pub migrated: Stamp,
    /// When the channel's last rollback ended. Errors before that may have come from the same migration, so they are
    /// not the application's usual errors.
    baseline_from: Stamp,
    /// Whether the rollout has `max_errors`.
    has_threshold: bool,
}

/// A tenant's errors before and after its migration.
#[derive(Clone, Debug)]
pub struct Comparison<'a> {
    pub watched: Watched<'a>,
    pub before: u64,
    pub since: u64,
    /// The errors that the migration may have caused.
    pub new: u64,
    /// The most important of those errors.
    pub top: Option<String>,
    /// The errors show that the application is broken, however few they are.
    pub is_broken: bool,
    /// Why the counts may be incomplete.
    pub not_checked: Option<String>,
}

/// The figures of a [`Comparison`], from the server's log or from its counters.
#[derive(Default)]
pub(super) struct ErrorRates {
    pub before: u64,
    pub since: u64,
    pub new: u64,
    pub top: Option<String>,
    pub is_broken: bool,
}

impl Rollout {
    /// The migrated canaries.
    pub fn watched_canaries<'a>(&'a self, state: &'a State) -> Vec<Watched<'a>> {
        self.watched(state, self.has_canary.then_some(0))
    }

    /// The tenants whose errors decide whether the current wave may start. They are the migrated tenants of the
    /// previous wave.
    pub fn watched_before_wave<'a>(&'a self, state: &'a State) -> Vec<Watched<'a>> {
        let earlier =
            self.tenants(state).filter(|(_, wave, stage)| *stage == Stage::Done && *wave < self.wave);
        self.watched(state, earlier.map(|(_, wave, _)| wave).max())
    }

    fn watched<'a>(&'a self, state: &'a State, wanted: Option<u32>) -> Vec<Watched<'a>> {
        let done = self.tenants(state).filter(|(_, wave, stage)| {
            *stage == Stage::Done && Some(*wave) == wanted && !self.is_rolling_back
        });
        let mut done: Vec<&Tenant> = done.map(|(tenant, ..)| tenant).collect();
        done.sort_by_key(|tenant| !self.has_traffic(&tenant.id));
        let rollbacks = super::all(state).filter(|old| old.channel == self.channel && old.is_rolling_back);
        let baseline_from = rollbacks.filter_map(|old| old.ended).max().unwrap_or_default();
        let watched = done.into_iter().take(WATCHED_MAX).map(|tenant| Watched {
            tenant,
            migrated: self.migrated(state, tenant),
            baseline_from,
            has_threshold: self.max_errors.is_some(),
        });
        watched.collect()
    }

    /// When a tenant's first migration of this rollout began. If that time was not recorded, returns the start of the
    /// rollout.
    fn migrated(&self, state: &State, tenant: &Tenant) -> Stamp {
        let first = || {
            let from = self.members.get(&tenant.id)?.from;
            let points = &state.migrations.tenants.get(&tenant.id)?.restore_points;
            points.range(from + 1..).next().map(|(_, began)| *began)
        };
        first().unwrap_or(self.created).max(self.created)
    }

    /// Decides whether the rollout pauses or starts its next wave. Returns `None` while it must keep watching. `asked`
    /// is the time before the agents were asked for the counts in `compared`.
    pub fn decide_on_errors(&self, compared: &[Comparison<'_>], asked: Stamp) -> Option<Move> {
        if !self.awaits_error_check {
            return None;
        }
        let (allowed, ends) = (u64::from(self.max_errors.unwrap_or(ALLOWED_DEFAULT)), self.watch_ends());
        let worst =
            compared.iter().filter(|one| one.is_broken || one.new > allowed).max_by_key(|one| one.new);
        let unchecked = compared.iter().find_map(|one| Some((one.watched.tenant, one.not_checked.as_ref()?)));
        // The text is stored, so it names the tenant by its id. A slug must not outlive the tenant's erasure.
        let problem = match (worst, unchecked) {
            (Some(worst), _) => {
                let (id, new) = (&worst.watched.tenant.id, worst.new);
                let errors = match worst.is_broken {
                    true => "new errors since its migration".to_owned(),
                    false => format!("{new} new errors since its migration, {allowed} allowed"),
                };
                let top = worst.top.as_deref().unwrap_or_default();
                Some(format!("tenant {id} has {errors} ({top}); see `reeve tenant errors {id}`"))
            }
            (None, Some((tenant, why))) if asked >= ends.plus_millis(GRACE_MS) => {
                Some(format!("the errors of tenant {} were not checked: {why}", tenant.id))
            }
            (None, None) if asked >= ends => None,
            (None, _) => return None,
        };
        Some(Move::ErrorsChecked { wave: self.wave, problem })
    }
}

impl<'a> Watched<'a> {
    /// Whether the agents still have the counts for a comparison.
    pub fn is_comparable(&self, now: Stamp) -> bool {
        now.millis_since(self.migrated) <= COMPARABLE_MS
    }

    /// Compares the errors since the migration with those before it.
    pub fn compare(self, errors: &TenantErrors, now: Stamp) -> Comparison<'a> {
        let rise = match &errors.intervals {
            Some(intervals) => counters::compare(intervals, self.baseline_from, self.migrated),
            None => Some(self.compare_logged(errors)),
        };
        let not_checked = match errors.not_checked.first() {
            Some((member, why)) => Some(format!("{member}: {why}")),
            None if !self.is_comparable(now) => Some("it was migrated over 12 hours ago".to_owned()),
            None if errors.counted_from.is_none_or(|from| from > self.migrated) => {
                Some("an agent has restarted since the migration, and has lost its counts".to_owned())
            }
            None => rise.is_none().then(|| NOT_READ.to_owned()),
        };
        let ErrorRates { before, since, new, top, is_broken } = match rise.unwrap_or_default() {
            rise if self.is_comparable(now) => rise,
            rise => ErrorRates { before: rise.before, since: rise.since, ..ErrorRates::default() },
        };
        Comparison { watched: self, before, since, new, top, is_broken, not_checked }
    }

    /// Compares the errors in the server's log. Errors of personal logins are left out.
    fn compare_logged(&self, errors: &TenantErrors) -> ErrorRates {
        let is_counted = |one: &&ErrorCount| one.kind.cause != Cause::PersonalLogin;
        let total = |all: &[ErrorCount]| all.iter().filter(is_counted).map(|one| one.count).sum::<u64>();
        let rises = errors.since.iter().filter(is_counted).map(|one| {
            (!self.has_threshold && is_mismatch(&one.kind), self.new_count(one, errors), &one.kind)
        });
        let rises: Vec<(bool, u64, &ErrorKind)> = rises.filter(|(_, new, _)| *new > 0).collect();
        let top = rises.iter().max();
        ErrorRates {
            before: total(&errors.before),
            since: total(&errors.since),
            new: rises.iter().map(|(_, new, _)| new).sum(),
            top: top.map(|(.., kind)| kind.to_string()),
            is_broken: top.is_some_and(|(is_broken, ..)| *is_broken),
        }
    }

    /// How many errors of one kind are new. With a threshold, that is the increase of an error that is more than twice
    /// as frequent as before. Without one, an error that the application had before is never new, because the number
    /// of an ordinary error varies with the traffic.
    fn new_count(&self, one: &ErrorCount, errors: &TenantErrors) -> u64 {
        let is_usual = |old: &&ErrorCount| old.kind == one.kind && old.last >= self.baseline_from;
        if self.has_threshold {
            let before = errors.before.iter().find(is_usual).map_or(0, |old| old.count);
            return if one.count > before.saturating_mul(2) { one.count - before } else { 0 };
        }
        let is_known = errors.before.iter().chain(&errors.earlier).any(|old| is_usual(&old));
        if is_known || is_of_connection(&one.kind) { 0 } else { one.count }
    }
}

/// Whether the error means that the code does not fit the schema. Such an error does not happen by chance.
fn is_mismatch(kind: &ErrorKind) -> bool {
    matches!(kind.cause, Cause::Schema | Cause::Permission | Cause::NotNull)
}

/// Whether the error concerns a login or a connection, as after a failover. No migration causes those.
fn is_of_connection(kind: &ErrorKind) -> bool {
    matches!(kind.cause, Cause::Login | Cause::Connections | Cause::ReadOnly)
        || ["08", "57P"].iter().any(|class| kind.sqlstate.starts_with(class))
}

/// Applies the result of the check before `wave`. A pause also ends the check, so that a resume starts the wave.
pub(super) fn checked(state: &mut State, mut rollout: Rollout, wave: u32, problem: Option<String>) -> Change {
    if !rollout.awaits_error_check || rollout.wave != wave {
        return Change::none();
    }
    rollout.awaits_error_check = false;
    if let Some(problem) = problem {
        (rollout.status, rollout.detail) = (Status::Halted, problem);
    }
    rollout.store(state)
}
