//! Ends the process when one of the agent's tasks or threads panics, or when a permanent task returns.
//!
//! By default, Tokio drops such a task and continues. The agent would then look healthy, although it might no longer
//! renew its certificates or its lease. PostgreSQL keeps running when the process ends. The service manager restarts
//! the agent, and the agent adopts the running PostgreSQL.

use std::panic::AssertUnwindSafe;

use futures::FutureExt;

/// `EX_SOFTWARE` of `sysexits.h`.
const EXIT_CODE: i32 = 70;

tokio::task_local! {
    static CONTAINED: ();
}

/// From now on, any panic outside [`contain`] ends the process.
pub(crate) fn exit_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        if CONTAINED.try_with(|_| ()).is_err() {
            tracing::error!("the agent exits after a panic; PostgreSQL keeps running");
            exit();
        }
    }));
}

/// Ends the process because a permanent task has returned. The exit code is the same as after a panic.
pub(crate) fn exit_for_dead_task(task: &str) -> ! {
    tracing::error!(task, "the agent exits because a task has ended; PostgreSQL keeps running");
    exit()
}

#[allow(clippy::disallowed_methods, reason = "an orderly exit would stop PostgreSQL")]
fn exit() -> ! {
    std::process::exit(EXIT_CODE)
}

/// Runs `work`, and returns `None` if it panics, without ending the process.
///
/// Every step runs inside this function. Otherwise one tenant could keep the agent down: a panic in that tenant's step
/// would end the process, and the registry would order the same step again after each restart.
pub(crate) async fn contain<T>(work: impl Future<Output = T>) -> Option<T> {
    CONTAINED.scope((), AssertUnwindSafe(work).catch_unwind()).await.ok()
}
