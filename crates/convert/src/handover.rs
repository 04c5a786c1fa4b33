//! Converts the step inputs and results with which a move hands its tenant's change streams over, and with which
//! an onboarding starts them.

use reeve_domain::ids::StreamId;
use reeve_domain::machine::operation::{StepResult, Task};
use reeve_domain::stream::cdc::handover::{self, Mark};
use reeve_domain::stream::cdc::status::View;
use reeve_domain::stream::cdc::{PER_GROUP_MAX, Stream, first_snapshot};
use reeve_domain::values::Name;
use reeve_domain::{Operation, State};
use reeve_proto::v1;

/// The streams that a move tries to continue.
pub(super) fn candidates(state: &State, operation: &Operation) -> Vec<v1::MovedStream> {
    handover::candidates(state, operation).iter().map(with_tables).collect()
}

/// Like [`candidates`], but only the streams whose end the source has marked.
pub(super) fn marked(state: &State, operation: &Operation) -> Vec<v1::MovedStream> {
    let Some(Task::Move(task)) = operation.task.as_deref() else {
        return Vec::new();
    };
    let views = handover::candidates(state, operation);
    views.iter().filter(|view| task.handover.has_end(view.stream)).map(with_tables).collect()
}

/// The streams whose first snapshot the operation opens.
pub(super) fn starting(state: &State, operation: &Operation) -> Vec<v1::MovedStream> {
    first_snapshot::candidates(state, operation).iter().map(with_tables).map(without_source).collect()
}

/// The streams of the tenants that are being moved to a group, or created on it.
pub fn arriving(state: &State, group: &Name) -> Vec<v1::MovedStream> {
    let new = first_snapshot::starting(state, group).into_iter().map(without_tables).map(without_source);
    handover::arriving(state, group).into_iter().map(without_tables).chain(new).collect()
}

/// The agent creates the slot for the generation after the one that it is sent. A new tenant's stream needs the slot
/// for its current generation.
fn without_source(stream: v1::MovedStream) -> v1::MovedStream {
    v1::MovedStream { generation: stream.generation.saturating_sub(1), ..stream }
}

fn with_tables(view: &View<'_>) -> v1::MovedStream {
    v1::MovedStream {
        edit: view.definition.edits.in_force,
        tables: view.definition.spec.tables.clone(),
        ..without_tables(view.stream)
    }
}

fn without_tables(stream: &Stream) -> v1::MovedStream {
    v1::MovedStream {
        stream_id: stream.id.to_string(),
        tenant_id: stream.tenant.to_string(),
        generation: stream.generation,
        ..Default::default()
    }
}

/// Leaves out an invalid mark, so that its stream has a gap.
pub(super) fn marks_from_wire(wire: &v1::StreamMarks) -> StepResult {
    let read = |mark: &v1::StreamMark| {
        Some(Mark {
            stream: StreamId::parse(&mark.stream_id).ok()?,
            generation: mark.generation,
            edit: mark.edit,
            lsn: mark.lsn,
            tables_hash: mark.tables_hash,
        })
    };
    let marks = wire.marks.iter().filter(|mark| mark.lsn > 0).filter_map(read);
    StepResult::StreamsMarked(marks.take(PER_GROUP_MAX).collect())
}
