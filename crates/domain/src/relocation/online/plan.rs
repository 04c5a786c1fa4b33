//! Decides whether a move can be online, and whether the expected pause in the tenant's writes is acceptable.

use serde::{Deserialize, Serialize};

use super::{Online, Options, SwitchMode};
use crate::backup::restore::differences::Accept;
use crate::cluster::version::RELEASE_0_3;
use crate::group::external::features::{self, Feature};
use crate::ids::{Stamp, TenantId};
use crate::machine::operation::task::{self, NewTask, Next, Workflow};
use crate::machine::operation::{
    Executor, Goal, Kind, Operation, SchedulingOptions, StepResult, Task, supports,
};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::relocation::{consequences, move_tenant};
use crate::stream::cdc::readiness;
use crate::values::Name;

/// The failure code of a move whose expected pause exceeds its limit.
pub const PAUSE_TOO_LONG: &str = "PAUSE_TOO_LONG";
/// The failure code of a move that cannot be online, and may not be offline.
pub const ONLINE_NOT_POSSIBLE: &str = "ONLINE_NOT_POSSIBLE";
/// The part of an offline move's pause that does not depend on the database's size.
const FIXED_PAUSE_MS: u64 = 5_000;
/// A conservative estimate of how fast a database is dumped, loaded and compared. It is used if no restore drill has
/// measured the time.
const BYTES_PER_MS: u64 = 10_000;
const SOURCE_STEPS: [Goal; 4] =
    [Goal::PlanMove, Goal::PublishChanges, Goal::FollowChanges, Goal::UnpublishChanges];
const TARGET_STEPS: [Goal; 2] = [Goal::AdmitChanges, Goal::FinishCopy];

/// The result of the step `plan_move`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// Why the move cannot be online.
    pub obstacles: Vec<String>,
    pub database_bytes: u64,
    /// The amount of data that is copied during the pause.
    pub pause_bytes: u64,
    /// The expected pause if the move is online.
    pub expected_pause_ms: u64,
    pub notes: Vec<String>,
}

/// An operation that only plans a move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlanMove {
    pub from: Name,
    pub to: Name,
    pub online: Box<Online>,
    /// Whether the planned move would continue even if the loaded database differed from its source.
    #[serde(default, skip_serializing_if = "Accept::is_nothing")]
    pub accept_differences: Accept,
}

/// The reason why a move is not possible with the requested options.
pub(crate) struct Objection {
    pub code: &'static str,
    pub field: &'static str,
    pub why: String,
}

/// The reasons why a move between two groups cannot be online. Only reasons that are visible in `State` are listed.
pub fn obstacles(state: &State, from: &Name, to: &Name) -> Vec<String> {
    if state.cluster.version < RELEASE_0_3 {
        return vec![format!("online moves need cluster version {RELEASE_0_3}; upgrade every registry node")];
    }
    let mut found = Vec::new();
    let sides =
        [(from, &SOURCE_STEPS[..], Feature::OnlineMovesOut), (to, &TARGET_STEPS[..], Feature::OnlineMovesIn)];
    for (name, steps, feature) in sides {
        // A failover may make any member the primary.
        let mut members = state.groups.get(name).into_iter().flat_map(|group| &group.members);
        let old = members.find(|member| !steps.iter().all(|goal| supports(member, *goal)));
        found.extend(old.map(|member| {
            format!("agent {} of group {name} does not support online moves; upgrade it", member.name)
        }));
        found.extend(features::obstacle(state, name, feature));
    }
    let primary = state.groups.get(from).and_then(|group| group.primary_member());
    let level = primary.and_then(|member| readiness::running(member, "wal_level"));
    if let Some(level) = level.filter(|level| *level != "logical") {
        found.push(format!(
            "group {from} runs with wal_level = {level}; run `reeve group config set {from} wal_level=logical`, then \
             `reeve group restart {from}`"
        ));
    }
    found
}

/// Estimates the pause of an offline move. The estimate is based on the tenant's last restore drill, because a drill
/// loads and checks the database as a move does. Without a successful drill, it is based on the database's size.
/// Returns `None` if the size is unknown too.
pub fn offline_pause_ms(state: &State, tenant: &TenantId, measured_bytes: Option<u64>) -> Option<u64> {
    let catalog = state.backups.get(tenant);
    let latest = catalog.and_then(|catalog| catalog.latest());
    let bytes = measured_bytes.max(latest.map(|backup| backup.database_bytes));
    let by_size = bytes.map(|bytes| bytes / BYTES_PER_MS);
    let by_drill = catalog.and_then(|catalog| {
        let drill = catalog.drill.as_ref().filter(|drill| drill.error.is_none())?;
        let drilled = catalog.backups.iter().find(|backup| backup.at.id == drill.backup);
        let has_doubled = drilled.is_some_and(|backup| bytes > Some(backup.database_bytes.saturating_mul(2)));
        let at_least = by_size.filter(|_| has_doubled).unwrap_or(0);
        Some(drill.took_ms.saturating_mul(2).max(at_least))
    });
    by_drill.or(by_size).map(|copy| copy.saturating_add(FIXED_PAUSE_MS))
}

/// Creates the `Online` state of a new move. If `State` already shows an obstacle to an online move, the obstacle is
/// recorded in `plan` at once.
pub(crate) fn begin(
    state: &State,
    command: &move_tenant::Start,
    options: Options,
    from: &Name,
    to: &Name,
) -> Result<Box<Online>, Refusal> {
    options.check()?;
    let mut online = Online::new(options);
    online.offline_pause_ms = offline_pause_ms(state, &command.tenant, command.measured_bytes);
    let obstacles = obstacles(state, from, to);
    if !options.offline && !obstacles.is_empty() {
        online.plan = Some(Plan { obstacles, ..Plan::default() });
    }
    match online.objection(state, &command.tenant) {
        Some(objection) => Err(Refusal::field(objection.field, objection.why)),
        None => Ok(online),
    }
}

/// Starts an operation that only plans a move.
pub(crate) fn start(
    state: &mut State,
    at: Stamp,
    actor: &str,
    command: move_tenant::Start,
) -> Result<Change, Refusal> {
    let tenant = state.tenant(&command.tenant)?;
    let from = tenant.placement.group.clone();
    let to =
        move_tenant::choose_target(state, tenant, command.to.as_ref(), Options::or_offline(command.options))?;
    let online = begin(state, &command, command.options.unwrap_or_default(), &from, &to)?;
    let new = NewTask {
        id: command.operation,
        kind: Kind::PlanMove,
        tenant: command.tenant,
        steps: vec![(Goal::PlanMove, Executor::PrimaryOf(from.clone()))],
        task: Task::PlanMove(PlanMove { from, to, online, accept_differences: command.accept_differences }),
        turn: SchedulingOptions::default(),
    };
    task::start(state, at, actor, new)
}

impl Online {
    /// Whether the move is offline, either by request or because an obstacle prevents an online move.
    pub fn is_offline(&self) -> bool {
        self.options.offline || self.plan.as_ref().is_some_and(|plan| !plan.obstacles.is_empty())
    }

    /// Records the result of `plan_move`, and adds any obstacles that have appeared in `State` since the request.
    pub(crate) fn planned(
        &mut self,
        state: &State,
        tenant: &TenantId,
        (from, to): (&Name, &Name),
        result: Option<StepResult>,
    ) -> Result<(), Refusal> {
        let Some(StepResult::MovePlanned(mut plan)) = result else {
            return Err(task::missing_result());
        };
        plan.obstacles.extend(obstacles(state, from, to));
        let measured = Some(plan.database_bytes).filter(|bytes| *bytes > 0);
        self.offline_pause_ms = offline_pause_ms(state, tenant, measured).or(self.offline_pause_ms);
        self.plan = Some(plan);
        Ok(())
    }

    /// Why this move is not possible with the requested options. `None` if it is possible.
    pub(crate) fn objection(&self, state: &State, tenant: &TenantId) -> Option<Objection> {
        let obstacles = self.plan.as_ref().map(|plan| plan.obstacles.join("; "));
        let because = match obstacles.filter(|text| !text.is_empty()) {
            Some(text) => format!(". It cannot be online: {text}"),
            None => String::new(),
        };
        if self.is_offline() && self.options.switch_mode == SwitchMode::Manual {
            return Some(Objection {
                code: ONLINE_NOT_POSSIBLE,
                field: "options.switch_mode",
                why: format!("only an online move can wait for a manual switch{because}"),
            });
        }
        if self.is_offline() && self.options.online_only {
            return Some(Objection {
                code: ONLINE_NOT_POSSIBLE,
                field: "options.online_only",
                // Released wording. Users see: "an online move was required, but only an offline move is possible".
                why: format!("the move may only be online{because}"),
            });
        }
        let is_unaccepted = self.is_offline()
            && !(self.options.offline || self.options.allow_offline)
            && state.tenant(tenant).is_ok_and(|tenant| consequences::asks_before_outage(state, tenant));
        self.excessive_pause(&because).or_else(|| {
            is_unaccepted.then(|| Objection {
                code: ONLINE_NOT_POSSIBLE,
                field: "options.offline",
                why: format!("the move needs --offline, which refuses writes for the whole copy{because}"),
            })
        })
    }

    /// An offline pause of unknown length counts as exceeding any `max_pause_ms`.
    fn excessive_pause(&self, because: &str) -> Option<Objection> {
        let limit = self.options.max_pause_ms?;
        let (kind, expected) = match self.is_offline() {
            true => ("offline", self.offline_pause_ms),
            false => ("online", Some(self.plan.as_ref()?.expected_pause_ms)),
        };
        let why = match expected {
            Some(ms) if ms <= limit => return None,
            Some(ms) => format!(
                "an {kind} move would pause writes for about {}, and the limit is {}{because}",
                seconds(ms),
                seconds(limit)
            ),
            None => format!(
                // Released wording. Users see: "cannot be estimated without the tenant's size;".
                "the pause of an offline move is not known until the tenant's size is; take a backup first{because}"
            ),
        };
        Some(Objection { code: PAUSE_TOO_LONG, field: "options.max_pause", why })
    }
}

impl From<Objection> for Next {
    fn from(objection: Objection) -> Next {
        Next::Fail { code: objection.code, error: objection.why }
    }
}

fn seconds(ms: u64) -> String {
    match ms % 1_000 / 100 {
        tenths if tenths > 0 && ms < 60_000 => format!("{}.{tenths} s", ms / 1_000),
        _ => format!("{} s", ms / 1_000),
    }
}

impl Workflow for PlanMove {
    fn step_done(
        &mut self,
        state: &mut State,
        _at: Stamp,
        operation: &Operation,
        result: Option<StepResult>,
    ) -> Result<(), Refusal> {
        self.online.planned(state, &operation.tenant, (&self.from, &self.to), result)
    }

    /// Planning fails if the move itself would not be possible with the requested options.
    fn next(&self, state: &State, operation: &Operation) -> Next {
        self.online.objection(state, &operation.tenant).map_or(Next::Advance, Next::from)
    }
}
