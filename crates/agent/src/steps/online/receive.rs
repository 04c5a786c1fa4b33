//! The step `receive_changes`: lets `reeve tenant import --follow` (the client) write the source's changes to the
//! imported copy of the database, until that copy is complete.
//!
//! The client's sessions are tunnelled through its connection to the agent, so PostgreSQL needs no new HBA rule. After
//! a failure, the client's replication slot is dropped, so the import cannot resume. Every error is therefore
//! permanent.

use std::sync::Arc;
use std::time::Instant;

use prost::Message;
use reeve_client::tunnel::{Event, Tunnel};
use reeve_database::Error;
use reeve_database::backup::bad_order;
use reeve_database::online::import::{CLOSED, DONE, INTERRUPTED, PROGRESS, START};
use reeve_database::online::{login, position};
use reeve_database::scram::{quick_verifier, random_password};
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_proto::v1::step_order::Input;
use reeve_proto::v1::{MoveProgress, ReceiveChanges, SourceClosed, step_report};
use sqlx::Connection;
use tokio::task::JoinSet;
use tracing::warn;
use zeroize::Zeroizing;

use super::admit;
use crate::steps::Context;
use crate::steps::backup::transfer;
use crate::steps::relay::Relay;

/// The maximum number of lines to keep from the client's report. These lines become the step's proof.
const LINES_MAX: usize = 10;
const LINE_CHARS_MAX: usize = 300;

/// The client's last messages.
struct Report {
    lines: Vec<String>,
    /// When the client reported that the source is closed, and for how many milliseconds it had been closed by then.
    closed: Option<(Instant, u32)>,
}

pub(in crate::steps) async fn forward(context: &Context<'_>) -> StepResult {
    let (Some(Input::ReceiveChanges(order)), Some(services)) = (context.input, context.backups) else {
        return Err(bad_order("the step was sent without its input"));
    };
    let client = order.transfer.as_ref().ok_or_else(|| bad_order("the step's input names no client"))?;
    let connection = transfer::accept(services, context, client).await?;
    let _ = connection.get_ref().0.set_nodelay(true);
    let received = receive(context, order, Tunnel::new(connection)).await;
    received.map(Outcome::Done).map_err(Error::for_good)
}

async fn receive(context: &Context<'_>, order: &ReceiveChanges, mut tunnel: Tunnel) -> Result<Proof, Error> {
    let database = order.database.as_str();
    let Some(Event::Message(message)) = tunnel.recv().await else {
        return Err(interrupted());
    };
    let Some(Ok(lsn)) = message.strip_prefix(&[START]).map(<[u8; 8]>::try_from) else {
        return Err(unexpected());
    };
    let password = random_password();
    admit::create_login(context, database, &quick_verifier(&password), u64::from_be_bytes(lsn)).await?;
    // The step `audit` tries again, and warns if it fails too.
    if let Err(error) = context.arrival(&order.streams).create_slots(database, None).await {
        warn!(%error, "cannot create the slots of the new tenant's streams");
    }
    let answer = Zeroizing::new(format!("{database}\n{}", *password));
    tunnel.send(answer.as_bytes()).await;
    context.progress.note("following the source");
    let Report { mut lines, closed } = relay(context, database, &mut tunnel).await?;

    let options = context.hosting.server().bulk_options(database, database);
    let mut session = login::connect(&options.password(&password)).await?;
    if !position::read(&mut session).await?.is_complete {
        return Err(unexpected());
    }
    let _ = session.close().await;
    lines.push("the client has closed the source, and the copy is marked complete".to_owned());
    let result = closed.map(|(received, ms)| {
        let since = u32::try_from(received.elapsed().as_millis()).unwrap_or(u32::MAX);
        step_report::Result::SourceClosed(SourceClosed { elapsed_ms: ms.saturating_add(since) })
    });
    Ok(Proof { lines, result, ..Proof::default() })
}

/// Relays the client's sessions and records its progress, until the client is done. Returns the client's report.
async fn relay(context: &Context<'_>, database: &str, tunnel: &mut Tunnel) -> Result<Report, Error> {
    let relay = Arc::new(Relay::for_side_database(context.hosting.server(), database));
    let mut sessions = JoinSet::new();
    let mut closed = None;
    loop {
        while sessions.try_join_next().is_some() {}
        match tunnel.recv().await.ok_or_else(interrupted)? {
            Event::Stream(stream) => drop(sessions.spawn(relay.clone().serve(stream))),
            Event::Message(message) => match message.split_first() {
                Some((&PROGRESS, body)) => {
                    let progress = MoveProgress::decode(body).map_err(|_| unexpected())?;
                    context.progress.set_move(progress);
                    context.progress.keep_alive();
                }
                Some((&CLOSED, ms)) => {
                    let ms = <[u8; 4]>::try_from(ms).map_err(|_| unexpected())?;
                    closed = Some((Instant::now(), u32::from_be_bytes(ms)));
                }
                Some((&DONE, report)) => {
                    let shown = |line: &str| -> String {
                        line.chars().filter(|c| !c.is_control()).take(LINE_CHARS_MAX).collect()
                    };
                    let lines = String::from_utf8_lossy(report).lines().take(LINES_MAX).map(shown).collect();
                    return Ok(Report { lines, closed });
                }
                _ => return Err(unexpected()),
            },
        }
    }
}

fn interrupted() -> Error {
    let why =
        "`reeve tenant import --follow` ended or lost its connection before the switch; its output says why";
    Error::permanent(INTERRUPTED, why)
}

fn unexpected() -> Error {
    Error::permanent("TRANSFER", "the client sent an unexpected message")
}
