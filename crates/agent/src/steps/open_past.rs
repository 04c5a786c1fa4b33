//! The step `open_past`: replays the WAL archive on the scratch server, and relays the client's sessions to it.
//!
//! The protocol is described at `ServePast` in `backup_step.proto`.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use reeve_client::tunnel::{Event, Tunnel};
use reeve_convert::time::length;
use reeve_database::Error;
use reeve_database::backup::bad_order;
use reeve_database::logins::past::Login;
use reeve_database::progress::Progress;
use reeve_domain::TenantId;
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_proto::v1::step_order::Input;
use reeve_storage::backup::clock;
use tokio::task::JoinSet;
use zeroize::Zeroizing;

use super::Context;
use super::backup::transfer;
use super::relay::Relay;

const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(10);
/// These two limits keep the first message within one frame.
const WARNINGS_MAX: usize = 16;
const WARNING_CHARS_MAX: usize = 500;

pub(super) async fn forward(context: &Context<'_>) -> StepResult {
    let (Some(Input::ServePast(order)), Some(services), Some((key, _))) =
        (context.input, context.backups, context.attempt)
    else {
        return Err(bad_order("the step was sent without its input"));
    };
    let (Some(point), Some(client), Some(duration), Ok(database)) = (
        &order.point_in_time,
        &order.transfer,
        order.duration.as_ref().and_then(length),
        TenantId::parse(&order.database),
    ) else {
        return Err(bad_order("the step's input is incomplete"));
    };
    let login = Login::new(database);
    let past = Box::pin(services.pitr()?.open_past(point, context.tenant, &login, context.progress)).await?;

    // The client connects only once, so no later error is retried.
    let connection = transfer::accept(services, context, client).await?;
    connection.get_ref().0.set_nodelay(true).map_err(|error| Error::from(error).for_good())?;
    let tunnel = Tunnel::new(connection);
    let database = past.server().database(&login.database);
    tunnel
        .send(greeting(&key.operation_id, &login, &database, past.time(), past.warnings()).as_bytes())
        .await;
    context.progress.begin("serving read-only sessions", 0, "");
    let relay = Arc::new(Relay::for_login(past.server(), login.role.as_str(), &database));
    let stop = async {
        tokio::time::timeout(duration, past.must_close())
            .await
            .unwrap_or("its time was up; --for sets the time")
    };
    let stopped = serve(tunnel, &relay, stop, context.progress).await;

    let mut proof = Proof::of(format!(
        "served {} sessions; replay reached {}",
        relay.sessions(),
        clock::show(past.time())
    ));
    // The client has shown these as warnings already.
    proof.lines.extend_from_slice(past.warnings());
    let warning = Vec::from_iter(stopped.map(|why| format!("the past was closed, because {why}")));
    Ok(Outcome::Done(proof.with_warnings(&warning)))
}

fn greeting(
    operation: &str,
    login: &Login,
    database: &str,
    micros: i64,
    warnings: &[String],
) -> Zeroizing<String> {
    let (role, password) = (login.role.as_str(), login.password.as_str());
    let mut text = Zeroizing::new(format!("{operation}\n{role}\n{database}\n{password}\n{micros}"));
    for warning in warnings.iter().take(WARNINGS_MAX) {
        text.push('\n');
        text.extend(warning.chars().filter(|c| !c.is_control()).take(WARNING_CHARS_MAX));
    }
    text
}

/// Relays sessions until the client disconnects, or until `stop` gives a reason to end them. Returns that reason.
async fn serve(
    mut tunnel: Tunnel,
    relay: &Arc<Relay>,
    stop: impl Future<Output = &'static str>,
    progress: &Progress,
) -> Option<&'static str> {
    let (mut stop, mut sessions) = (pin!(stop), JoinSet::new());
    let mut keep_alive = tokio::time::interval(KEEP_ALIVE_EVERY);
    loop {
        tokio::select! {
            event = tunnel.recv() => match event {
                Some(Event::Stream(stream)) => drop(sessions.spawn(relay.clone().serve(stream))),
                Some(Event::Message(_)) | None => return None,
            },
            why = &mut stop => return Some(why),
            Some(_) = sessions.join_next() => {}
            _ = keep_alive.tick() => progress.keep_alive(),
        }
    }
}

#[cfg(test)]
mod tests {
    use reeve_client::tunnel::FRAME_BYTES_MAX;

    use super::*;

    #[test]
    fn the_greeting_has_one_line_for_each_warning_and_fits_in_a_frame() {
        let login = Login::new(TenantId::from_random(1));
        let text = greeting("op_1", &login, "Clinic A", 7, &["table a\nb".to_owned()]);
        let expected = ["op_1", login.role.as_str(), "Clinic A", login.password.as_str(), "7", "table ab"];
        assert_eq!(text.lines().collect::<Vec<_>>(), expected);
        assert!(
            greeting("op_1", &login, "clinic", 7, &vec!["ệ".repeat(9_000); 100]).len() <= FRAME_BYTES_MAX
        );
    }
}
