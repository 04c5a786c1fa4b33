//! Kills a process around each step of a credential's rotation.

use anyhow::{Context, Result, ensure};
use reeve_client::Fleet;
use reeve_client::v1::operation::State;
use reeve_client::v1::{CancelOperationRequest, GetOperationRequest, step};
use reeve_domain::machine::operation::Kind;

use crate::operations::fixture::{Case, PausableFleet, TIMEOUT, Victim};
use crate::operations::rotation::{Load, credential, hospital, let_go, lets_in, one_is_left, read, rotate};

/// Two failpoints inside the step that sets a password. At `written_down`, the agent has saved the password but has
/// not set it in PostgreSQL. At `set`, PostgreSQL has the password but the agent has not tested it.
fn within() -> [Case; 2] {
    ["written_down", "set"].map(|moment| Case {
        step: "prepare_login",
        way: "forward",
        moment,
        victim: Victim::Agent,
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_login_remains_with_a_kill_around_any_step() -> Result<()> {
    let held = hospital(3).await?;
    let looking = held.fleet.service_client("looking", &[]).await?;
    let (database, others): (Vec<Case>, Vec<Case>) =
        Case::forth(Kind::Rotate).into_iter().partition(|case| case.victim == Victim::Postgres);
    let load = Load::begin(&held).await?;
    for case in others.into_iter().chain(within()) {
        change(&held, &looking, &case, false).await.with_context(|| case.name())?;
        load.goes_on().await.with_context(|| case.name())?;
    }
    for case in Case::back(Kind::Rotate) {
        if case.victim != Victim::Postgres {
            take_back(&held, &looking, &case).await.with_context(|| case.name())?;
            load.goes_on().await.with_context(|| case.name())?;
        }
    }
    println!("{} transactions while agents and leaders died", load.end().await?);
    // Killing PostgreSQL aborts open transactions, so these cases run without the load.
    for case in database {
        change(&held, &looking, &case, false).await.with_context(|| case.name())?;
    }
    for case in Case::back(Kind::Rotate) {
        if case.victim == Victim::Postgres {
            take_back(&held, &looking, &case).await.with_context(|| case.name())?;
        }
    }
    looking.close().await;
    held.fleet.shutdown().await
}

/// Covers the two steps that the registry runs itself, between the agent's steps. The registry publishes the new
/// credential, and then waits for the clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_credentials_work_after_a_kill_while_the_rotation_waits_for_a_service() -> Result<()> {
    let held = hospital(3).await?;
    let looking = held.fleet.service_client("looking", &[]).await?;
    for victim in [Victim::Agent, Victim::Postgres, Victim::Leader] {
        let former = read(&looking).await?;
        let operation = rotate(&held, false).await?;
        let waits = async || {
            let request = GetOperationRequest { operation: operation.id.clone(), ..Default::default() };
            let answer = held.fleet.api().operations().get_operation(request).await?;
            let steps = answer.into_inner().operation.context("no operation")?.steps;
            let drains = |s: &step::State| *s == step::State::Open;
            let waits = steps.iter().any(|s| s.name == "drain_clients" && drains(&s.state()));
            Ok(waits.then_some(()))
        };
        reeve_local::until("the rotation to start waiting for clients", TIMEOUT, &waits).await?;
        held.kill(victim).await?;
        let now = read(&looking).await?;
        ensure!(now.version == former.version + 1, "v{} is in force", now.version);
        for credential in [&former, &now] {
            let lets_in = lets_in(&held, &looking, credential).await?;
            ensure!(lets_in, "{victim:?}: v{} does not work", credential.version);
        }
        ensure!(waits().await?.is_some(), "{victim:?}: the rotation no longer waits for clients");
        let_go(&looking, now.version).await?;
        let ended = held.ended(&operation.id).await?;
        ensure!(ended.state() == State::Done, "{victim:?}: {ended:?}");
        one_is_left(&held, &looking, Some(&former)).await?;
    }
    looking.close().await;
    held.fleet.shutdown().await
}

/// Rotating a leaked credential terminates open sessions at once, so this test runs without the load.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaked_credential_is_rotated_without_waiting_for_clients_despite_a_kill() -> Result<()> {
    let held = hospital(3).await?;
    let looking = held.fleet.service_client("looking", &[]).await?;
    for case in Case::forth(Kind::Rotate) {
        if case.victim != Victim::Postgres {
            change(&held, &looking, &case, true).await.with_context(|| case.name())?;
        }
    }
    looking.close().await;
    held.fleet.shutdown().await
}

/// Rotates the credential, and kills the victim at the case's failpoint. If `leaked` is set, the service keeps holding
/// the old credential.
async fn change(held: &PausableFleet, looking: &Fleet, case: &Case, leaked: bool) -> Result<()> {
    let former = match leaked {
        true => read(looking).await?,
        false => credential(looking).await?,
    };
    held.hold(case)?;
    let operation = rotate(held, leaked).await?;
    held.inject(case).await?;
    let ended = held.ended(&operation.id).await?;
    ensure!(ended.state() == State::Done, "{ended:?}");
    let proved = |s: &step::State| *s == step::State::Done;
    ensure!(ended.steps.iter().all(|s| proved(&s.state())), "{:?}", ended.steps);
    let now = credential(looking).await?;
    ensure!(now.version == former.version + 1, "v{} after v{}", now.version, former.version);
    one_is_left(held, looking, Some(&former)).await
}

/// Starts a rotation and cancels it. Kills the victim at the case's failpoint during the rollback.
async fn take_back(held: &PausableFleet, looking: &Fleet, case: &Case) -> Result<()> {
    let former = credential(looking).await?;
    let forth = Case { way: "forward", moment: "after", ..*case };
    held.hold(&forth)?;
    let operation = rotate(held, false).await?;
    held.is_there().await?;
    let cancel = CancelOperationRequest {
        request_id: reeve_client::request_id(),
        operation: operation.id.clone(),
        reason: "a test".into(),
        ..Default::default()
    };
    held.fleet.api().operations().cancel_operation(cancel).await?;
    held.go_on_to(case)?;
    held.inject(case).await?;
    let ended = held.ended(&operation.id).await?;
    ensure!(ended.state() == State::Undone, "{ended:?}");
    let now = credential(looking).await?;
    ensure!(
        (now.version, &now.password) == (former.version, &former.password),
        "the credential changed; it is now v{}",
        now.version
    );
    one_is_left(held, looking, None).await
}
