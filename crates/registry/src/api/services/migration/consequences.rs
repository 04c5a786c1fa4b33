//! Finds out what a migration or a rollout would drop, and asks the agents whether that holds values.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use reeve_domain::State;
use reeve_domain::consequence::{Consequence, Kind};
use reeve_domain::machine::request::Key;
use reeve_domain::schema::migration::MigrationCommand;
use reeve_domain::schema::migration::data_loss::{self, Pending, Plan};
use reeve_domain::schema::{Channel, Migration, code_migrations};
use reeve_domain::values::Name;
use reeve_proto::v1;
use reeve_schema::{Removal, Script, callbacks};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::read_level::ReadConsistency;
use crate::api::status;
use crate::policy::{self, Intent};

/// The wait must end within five seconds, which is the timeout of a call forwarded to the leader.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
/// The wait for agents ends this long before the call's deadline, which leaves time to propose the command.
const MARGIN: Duration = Duration::from_millis(700);
/// A longer statement is not sent to the agents. They check it only when they run it.
const STATEMENT_BYTES_MAX: usize = 64 << 10;
const OBJECT_CHARS_MAX: usize = 200;

/// What an order would drop.
enum Risk {
    Nothing,
    /// No agent can add to this.
    Known(Consequence),
    Drops(Box<Plan>, Statements),
}

/// The statements that remove values, by version.
type Statements = BTreeMap<u32, Vec<String>>;

/// The consequences of an order.
pub(super) struct Consequences {
    consequences: Vec<Consequence>,
    /// Whether the order is to record that the caller accepts a loss.
    records_acceptance: bool,
}

impl Consequences {
    pub(super) fn intent(self, mut command: MigrationCommand, key: Key) -> Intent {
        if self.records_acceptance {
            command.accept_data_loss();
        }
        super::intent(command, key).with_consequences(self.consequences)
    }
}

/// Finds the consequences of an order that may start migrations. `None` if the agents have to be asked and this node
/// is not the leader. The call must then be forwarded.
pub(super) async fn find(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    command: &MigrationCommand,
    validate_only: bool,
) -> Result<Option<Consequences>, Status> {
    let state = State::clone(&ctx.read(call, ReadConsistency::Linearizable).await?.state);
    let purpose = if validate_only { Purpose::DryRun } else { Purpose::Order };
    find_in(state, ctx, call, command, purpose).await
}

/// What the consequences are wanted for. It decides about an unchecked tenant whose migration will check it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Such a tenant is no reason for a refusal.
    Order,
    /// It is listed, and needs no acceptance.
    DryRun,
    /// It needs acceptance, because the caller must know before it pushes the files.
    BeforePush,
}

/// Like [`find`], in a State that need not be the current one.
pub(super) async fn find_in(
    state: State,
    ctx: &HandlerContext,
    call: &AdmittedCall,
    command: &MigrationCommand,
    purpose: Purpose,
) -> Result<Option<Consequences>, Status> {
    let validate_only = purpose != Purpose::Order;
    let (is_enforced, is_accepted) = (data_loss::is_enforced(&state), call.accepts(Kind::DataLoss));
    let stopped = validate_only.then(|| data_loss::of_stopped(&state, command)).flatten();
    let planned = command.clone();
    // Planning may read every tenant, and parses files.
    let risk = tokio::task::spawn_blocking(move || risk(&state, &planned)).await;
    let found = match risk.map_err(|error| status::internal("reading the migration files", &error))? {
        Risk::Nothing => Vec::new(),
        Risk::Known(consequence) => vec![consequence],
        // No answer could change the result of a call that accepts the loss.
        Risk::Drops(plan, statements) if !is_enforced || (is_accepted && !validate_only) => {
            describe(&plan, &statements, &[], Purpose::DryRun)
        }
        Risk::Drops(..) if !ctx.node.consensus.is_leader() => return Ok(None),
        Risk::Drops(plan, statements) => {
            let answers = ask(ctx, call, &plan, &statements).await;
            describe(&plan, &statements, &answers, purpose)
        }
    };
    let consequences = stopped.into_iter().chain(found).collect();
    Ok(Some(Consequences { consequences, records_acceptance: is_enforced && is_accepted }))
}

fn risk(state: &State, command: &MigrationCommand) -> Risk {
    let Some(mut plan) = Plan::of(state, command) else {
        return Risk::Nothing;
    };
    let Some(channel) = plan.state.schemas.get(&plan.channel).cloned() else {
        return Risk::Nothing;
    };
    let (mut statements, mut drops) = (Statements::new(), Vec::new());
    for number in plan.versions().into_iter().rev() {
        let Some(version) = channel.versions.get(number as usize - 1) else {
            continue;
        };
        if plan.is_down {
            let all = down_drops(state, &channel, version).unwrap_or_default();
            drops.extend(all.into_iter().filter(|one| !one.starts_with(Script::NOT_CHECKED)));
        } else if channel.layout == code_migrations::LAYOUT && version.file.checksum.is_empty() {
            // The file is the placeholder of a dry run.
            return Risk::Known(data_loss::of_unbuilt(&plan));
        } else if let Some(found) = removing(state, &channel, version).filter(|found| !found.is_empty()) {
            statements.insert(number, found);
        }
    }
    if plan.is_down {
        return Risk::Known(plan.going_back(&drops));
    }
    plan.tenants.retain(|one| one.versions.iter().any(|version| statements.contains_key(version)));
    if plan.tenants.is_empty() { Risk::Nothing } else { Risk::Drops(Box::new(plan), statements) }
}

/// A version's statements that remove values. `None` if its file is too large to read here.
fn removing(state: &State, channel: &Channel, version: &Migration) -> Option<Vec<String>> {
    if channel.layout == code_migrations::LAYOUT {
        return Some(Removal::noted(&policy::data_loss::read(state, &version.file)?.bytes));
    }
    let statements = policy::data_loss::version(state, channel, version)?.up.statements.into_iter();
    let removing = statements.filter(|one| !one.removes.is_empty() && one.sql.len() <= STATEMENT_BYTES_MAX);
    Some(removing.map(|one| one.sql).collect())
}

fn down_drops(state: &State, channel: &Channel, version: &Migration) -> Option<Vec<String>> {
    let script =
        policy::data_loss::version(state, channel, version)?.down(channel.layout.parse().ok()?).ok()??;
    Some(script.drops().iter().map(|one| shown(one)).collect())
}

/// Lists the down scripts of these versions, each with all that it drops. Parses files.
pub(super) fn down_plan(state: &State, channel: &Channel, numbers: &[u32]) -> v1::DownPlan {
    let script = |number: &u32| {
        let version = channel.versions.get((*number as usize).checked_sub(1)?)?;
        let unread = || vec![format!("{}the file is too large or malformed", Script::NOT_CHECKED)];
        Some(v1::DownScript {
            version: *number,
            path: version.down_file.as_ref().unwrap_or(&version.file).path.clone(),
            drops: down_drops(state, channel, version).unwrap_or_else(unread),
        })
    };
    v1::DownPlan {
        scripts: numbers.iter().filter_map(script).collect(),
        keeps_repeatables: channel.repeatables.iter().any(|one| callbacks::phase(&one.name).is_none()),
    }
}

/// Asks each primary about its tenants. Tenants that lack the same versions share a question.
async fn ask(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    plan: &Plan,
    statements: &Statements,
) -> Vec<v1::DataLossAnswer> {
    let until = (Instant::now() + ANSWER_TIMEOUT).min(call.deadline - MARGIN);
    let mut asked = Vec::new();
    for (member, question) in questions(plan, statements) {
        let question = v1::ActivityQuestion { data_loss: Some(question), ..Default::default() };
        asked.push(timeout_at(until, ctx.node.usage.ask(member, question)));
    }
    let answers = join_all(asked).await;
    answers.into_iter().filter_map(|answer| answer.ok()?.ok()?.data_loss).collect()
}

fn questions(plan: &Plan, statements: &Statements) -> Vec<(Name, v1::DataLossQuestion)> {
    let state = &plan.state;
    let mut alike: BTreeMap<(&Name, &[u32]), Vec<String>> = BTreeMap::new();
    for one in &plan.tenants {
        if let Some(group) = state.groups.get(&one.group).filter(|group| !state.is_silent(&group.primary)) {
            alike.entry((&group.primary, one.versions.as_slice())).or_default().push(one.tenant.to_string());
        }
    }
    let search_path = state.schemas.get(&plan.channel).map(|channel| channel.settings.search_path.clone());
    let mut all = Vec::new();
    for ((member, versions), tenant_ids) in alike {
        let question = v1::DataLossQuestion {
            tenant_ids,
            search_path: search_path.clone().unwrap_or_default(),
            statements: versions
                .iter()
                .filter_map(|version| statements.get(version))
                .flatten()
                .cloned()
                .collect(),
        };
        all.push((member.clone(), question));
    }
    all
}

fn describe(
    plan: &Plan,
    statements: &Statements,
    answers: &[v1::DataLossAnswer],
    purpose: Purpose,
) -> Vec<Consequence> {
    let mut later: Vec<&Pending> = Vec::new();
    let (mut with_values, mut unchecked): (Vec<&Pending>, Vec<&Pending>) = (Vec::new(), Vec::new());
    for one in &plan.tenants {
        match answers.iter().find_map(|answer| answer.has_values.get(one.tenant.as_str())) {
            Some(true) => with_values.push(one),
            Some(false) => {}
            None if purpose != Purpose::BeforePush && plan.is_protected(one) => {
                later.extend((purpose == Purpose::DryRun).then_some(one));
            }
            None => unchecked.push(one),
        }
    }
    let found: BTreeSet<String> =
        answers.iter().flat_map(|answer| &answer.objects).map(|one| shown(one)).collect();
    let removals = statements.values().flatten().flat_map(|sql| Removal::of(sql));
    let dropped: BTreeSet<String> = removals.map(|removal| shown(&removal.to_string())).collect();
    let all = [
        data_loss::of_values(&with_values, &found),
        data_loss::of_unchecked(&unchecked, &dropped),
        data_loss::of_checked_later(&later, &dropped),
    ];
    all.into_iter().flatten().collect()
}

fn shown(object: &str) -> String {
    object.chars().filter(|c| !c.is_control()).take(OBJECT_CHARS_MAX).collect()
}
