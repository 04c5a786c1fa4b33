//! Converts the positions of sequences, which a move back carries from one group to another.

use reeve_domain::backup::restore::sequences::Sequence;
use reeve_proto::v1;

pub fn position(from: &Sequence) -> v1::SequencePosition {
    v1::SequencePosition {
        name: from.name.clone(),
        column: from.column.clone(),
        start_value: from.start,
        min_value: from.min,
        max_value: from.max,
        descends: from.descends,
        cycles: from.cycles,
        last_value: from.last_value,
        is_called: from.is_called,
    }
}

pub fn position_from_wire(wire: &v1::SequencePosition) -> Sequence {
    Sequence {
        name: wire.name.clone(),
        column: wire.column.clone(),
        start: wire.start_value,
        min: wire.min_value,
        max: wire.max_value,
        descends: wire.descends,
        cycles: wire.cycles,
        last_value: wire.last_value,
        is_called: wire.is_called,
    }
}
