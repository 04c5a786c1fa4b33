//! Converts the step inputs and results with which a move hands its tenant's change streams over.

use reeve_domain::ids::StreamId;
use reeve_domain::machine::operation::{StepResult, Task};
use reeve_domain::stream::cdc::handover::{self, Mark};
use reeve_domain::stream::cdc::status::View;
use reeve_domain::stream::cdc::{PER_GROUP_MAX, Stream};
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

/// The streams of the tenants that are moving to a group.
pub fn arriving(state: &State, group: &Name) -> Vec<v1::MovedStream> {
    handover::arriving(state, group).into_iter().map(without_tables).collect()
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
