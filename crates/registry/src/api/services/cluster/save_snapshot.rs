//! SaveSnapshot: streams a backup of the registry in chunks, as fast as the caller reads them.

use std::io;
use std::time::SystemTime;

use futures::StreamExt;
use futures::stream::BoxStream;
use reeve_domain::machine::audit_resource::AuditResource;
use reeve_domain::machine::command::AuditOnly;
use reeve_domain::{Command, Revision, State};
use reeve_proto::error::{self, Reason};
use reeve_proto::v1;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::status;
use crate::archive::LIMIT_MAX;
use crate::backup::{BackupError, BackupSource, ChunkWriter, Header, header, save};
use crate::policy::{self, Intent, SNAPSHOT_SAVE};

/// The maximum number of chunks that wait to be sent.
const QUEUE_MAX: usize = 8;

type Sender = mpsc::Sender<Result<v1::SaveSnapshotResponse, Status>>;
pub(crate) type Stream = BoxStream<'static, Result<v1::SaveSnapshotResponse, Status>>;

/// Writes an audit record for this call. Then streams the State, which includes that record, followed by the archive.
pub(crate) async fn stream(ctx: &HandlerContext, call: &AdmittedCall) -> Result<Stream, Status> {
    let permit = policy::decide(&ctx.state(), &call.caller, call.action(), None)?;
    let record = AuditOnly {
        action: SNAPSHOT_SAVE.to_owned(),
        resource: AuditResource::Cluster,
        tenant: None,
        detail: format!("through node {}", ctx.node_id()),
        validity: None,
    };
    let audited = ctx.propose(call, permit, Intent::new(Command::AuditOnly(record))).await?;
    let (send, receive) = mpsc::channel(QUEUE_MAX);
    let ctx = ctx.clone();
    tokio::task::spawn_blocking(move || {
        if let Err(error) = write(&ctx, &audited.state, &send) {
            // The send fails only if the caller has disconnected.
            let _ = send.blocking_send(Err(to_status(error)));
        }
    });
    Ok(ReceiverStream::new(receive).boxed())
}

fn write(ctx: &HandlerContext, state: &State, to: &Sender) -> Result<(), BackupError> {
    let node = &ctx.node;
    let header = header(state, node.node_id.0, SystemTime::now());
    let gone = || io::Error::new(io::ErrorKind::BrokenPipe, "the client disconnected");
    let first = v1::SaveSnapshotResponse { about: Some(about(&header)), ..Default::default() };
    to.blocking_send(Ok(first)).map_err(|_| gone())?;
    let saved = std::cell::Cell::new(0);
    let pieces = ChunkWriter::new(|data| {
        let message = v1::SaveSnapshotResponse { data, saved_changes: saved.get(), ..Default::default() };
        to.blocking_send(Ok(message)).map_err(|_| gone())
    });
    let copy = BackupSource {
        state,
        changes: &mut |from: Revision| Ok(node.archive.changes(from, LIMIT_MAX)?),
        on_progress: &mut |changes| saved.set(changes),
    };
    let sum = save(pieces, node.authority.root().as_ref(), &header, copy)?;
    let last =
        v1::SaveSnapshotResponse { saved_changes: saved.get(), sha256: sum.to_vec(), ..Default::default() };
    Ok(to.blocking_send(Ok(last)).map_err(|_| gone())?)
}

fn about(header: &Header) -> v1::save_snapshot_response::About {
    v1::save_snapshot_response::About {
        cluster: header.cluster.clone(),
        cluster_id: header.cluster_id.clone(),
        revision: header.revision,
        tenants: header.tenants,
        changes: header.changes,
        node_id: header.node,
        state_hash: header.state_hash.to_vec(),
    }
}

fn to_status(error: BackupError) -> Status {
    match error {
        BackupError::Archive(error) if error.passes() => {
            error::retry(Reason::ArchiveIncomplete, error.to_string(), crate::api::context::ARCHIVE_PAUSE)
        }
        other => status::internal("saving a snapshot", &other),
    }
}
