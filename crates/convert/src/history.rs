//! Converts the load history: its data points, and the marks that show events such as failovers.

use std::time::Duration;

use reeve_domain::Stamp;
use reeve_domain::monitoring::history::marks::{Kind, Mark};
use reeve_domain::monitoring::history::{
    Figure, INTERVAL_MS, INTERVALS, MemberPoints, Point, RANGE_MAX_MS, RANGE_MIN_MS, Window,
};

use super::{BadField, time};
use reeve_proto::v1;

pub fn point(point: &Point) -> v1::LoadPoint {
    // Round off the spurious digits that the conversion from f32 adds.
    let rounded = |value: f32| (f64::from(value) * 10_000.0).round() / 10_000.0;
    let figure =
        |figure: Figure| Some(v1::LoadFigure { mean: rounded(figure.mean), peak: rounded(figure.peak) });
    v1::LoadPoint {
        first_sample_time: Some(time::timestamp(point.first)),
        last_sample_time: Some(time::timestamp(point.last)),
        query_seconds_per_second: figure(point.query_seconds),
        transactions_per_second: figure(point.transactions),
        connections: figure(point.connections),
        lock_waits: figure(point.lock_waits),
        size_bytes: point.size_bytes,
        replication_lag_seconds: point.lag_seconds.map(rounded),
    }
}

/// Reads the time range of a request, in milliseconds.
pub fn range_ms(field: &str, wire: Option<&prost_types::Duration>) -> Result<Option<u64>, BadField> {
    let allowed = Duration::from_millis(RANGE_MIN_MS)..=Duration::from_millis(RANGE_MAX_MS);
    let parse = |wire: &prost_types::Duration| {
        let length = time::length(wire).filter(|length| allowed.contains(length));
        let length = length.ok_or_else(|| BadField::new(field, "must be between 1 minute and 24 hours"))?;
        Ok(length.as_millis() as u64)
    };
    wire.map(parse).transpose()
}

/// The intervals of a response.
pub fn window_from_wire(wire: &v1::GetLoadHistoryResponse) -> Window {
    let start = stamp(wire.start_time).unwrap_or_default();
    let interval = wire.interval.as_ref().and_then(time::length);
    let interval_ms = interval.map_or(INTERVAL_MS, |length| length.as_millis() as u64).clamp(1, INTERVAL_MS);
    let intervals = stamp(wire.end_time).map_or(INTERVALS, |end| end.millis_since(start) / interval_ms);
    Window { start, interval_ms, intervals: intervals.clamp(1, INTERVALS) }
}

pub fn member_points_from_wire(wire: &v1::MemberHistory) -> MemberPoints {
    let both = |as_primary: &[v1::LoadPoint], as_standby: &[v1::LoadPoint]| {
        [points_from_wire(as_primary, true), points_from_wire(as_standby, false)].concat()
    };
    MemberPoints {
        day: both(&wire.as_primary, &wire.as_standby),
        recent: both(&wire.recent_as_primary, &wire.recent_as_standby),
    }
}

/// Reads at most 24 hours of points. A point with a missing or impossible value is left out.
pub fn points_from_wire(wire: &[v1::LoadPoint], has_primary: bool) -> Vec<Point> {
    let points = wire.iter().take(INTERVALS as usize);
    points.filter_map(|wire| point_from_wire(wire, has_primary)).collect()
}

fn point_from_wire(wire: &v1::LoadPoint, has_primary: bool) -> Option<Point> {
    let value = |value: f64| (0.0..1e15).contains(&value).then_some(value as f32);
    let figure =
        |wire: Option<v1::LoadFigure>| Some(Figure { mean: value(wire?.mean)?, peak: value(wire?.peak)? });
    Some(Point {
        first: stamp(wire.first_sample_time)?,
        last: stamp(wire.last_sample_time)?,
        samples: 0,
        has_primary,
        query_seconds: figure(wire.query_seconds_per_second)?,
        transactions: figure(wire.transactions_per_second)?,
        connections: figure(wire.connections)?,
        lock_waits: figure(wire.lock_waits)?,
        size_bytes: wire.size_bytes,
        lag_seconds: wire.replication_lag_seconds.and_then(value),
    })
}

/// `None` for a time that is missing or not valid.
pub fn stamp(wire: Option<prost_types::Timestamp>) -> Option<Stamp> {
    Some(Stamp(u64::try_from(time::micros(&wire?)? / 1_000).ok()?))
}

pub fn mark(mark: Mark) -> v1::LoadMark {
    let kind = match mark.kind {
        Kind::Rollout => v1::load_mark::Kind::Rollout,
        Kind::Failover => v1::load_mark::Kind::Failover,
        Kind::Switchover => v1::load_mark::Kind::Switchover,
        Kind::Restore => v1::load_mark::Kind::Restore,
        Kind::Move => v1::load_mark::Kind::Move,
    };
    v1::LoadMark {
        kind: kind.into(),
        start_time: Some(time::timestamp(mark.began)),
        end_time: Some(time::timestamp(mark.ended)),
        description: mark.description,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_with_a_missing_or_impossible_value_is_left_out() {
        let known = Point {
            first: Stamp(1_000),
            last: Stamp(6_500),
            connections: Figure { mean: 0.1, peak: 4.0 },
            size_bytes: Some(9),
            ..Point::default()
        };
        let mut wire = [point(&known); 3];
        wire[1].lock_waits = None;
        wire[2].connections = Some(v1::LoadFigure { mean: f64::NAN, peak: 1.0 });
        assert_eq!(points_from_wire(&wire, false), [known]);
    }
}
