//! `/primary` and `/replica?lag=`, which tell a load balancer where to send writes and reads.
//!
//! Both answer from memory, without a connection to PostgreSQL or the registry.

use axum::Router;
use axum::http::{StatusCode, Uri};
use axum::routing::get;
use percent_encoding::percent_decode_str;
use reeve_domain::group::replication::{LEASE_MS, Role};
use reeve_host::Mode;
use reeve_host::replication::Status;
use tokio::sync::watch;

use crate::hosting::Hosting;

/// The units of `lag=`. As in PostgreSQL's settings, each unit is 1024 times the previous unit.
const UNITS: [&str; 5] = ["b", "kb", "mb", "gb", "tb"];

type Answer = (StatusCode, String);

/// Each route answers GET, HEAD (through axum's `get`) and OPTIONS. HAProxy's health checks use OPTIONS by default.
pub(super) fn routes(hosting: Hosting, status: watch::Receiver<Status>) -> Router {
    let primary = {
        let (hosting, status) = (hosting.clone(), status.clone());
        move || std::future::ready(answer("primary", check_primary(&hosting, &status.borrow())))
    };
    let replica = move |uri: Uri| {
        std::future::ready(match lag_limit(uri.query().unwrap_or_default()) {
            Ok(limit) => answer("replica", check_replica(&hosting, &status.borrow(), limit)),
            Err(why) => (StatusCode::BAD_REQUEST, format!("{why}\n")),
        })
    };
    Router::new()
        .route("/primary", get(primary.clone()).options(primary))
        .route("/replica", get(replica.clone()).options(replica))
}

fn answer(role: &str, checked: Result<(), String>) -> Answer {
    match checked {
        Ok(()) => (StatusCode::OK, format!("{role}\n")),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
    }
}

fn check_primary(hosting: &Hosting, status: &Status) -> Result<(), String> {
    check_serving(hosting)?;
    match hosting.mode() == Mode::Primary && status.is_open_primary() {
        true => Ok(()),
        false => Err("this member is not a primary that accepts writes".to_owned()),
    }
}

fn check_replica(hosting: &Hosting, status: &Status, limit: Option<u64>) -> Result<(), String> {
    check_serving(hosting)?;
    if hosting.mode() != Mode::Standby || status.role != Role::Standby {
        return Err("this member is not a standby that accepts reads".to_owned());
    }
    match limit {
        None => Ok(()),
        // The primary writes WAL twice a second even when idle. So if no WAL has arrived for a long time, this
        // standby has lost contact with the primary.
        Some(_) if !status.streaming || status.quiet_ms > LEASE_MS => {
            Err("this standby receives no WAL, so its lag is unknown".to_owned())
        }
        Some(limit) if status.lag_bytes > limit => {
            Err(format!("this standby is {} bytes behind, and the limit is {limit}", status.lag_bytes))
        }
        Some(_) => Ok(()),
    }
}

fn check_serving(hosting: &Hosting) -> Result<(), String> {
    let host = hosting.own().ok_or("this agent does not run PostgreSQL; use the provider's endpoints")?;
    if !host.postmaster().is_ready() {
        return Err("PostgreSQL does not accept connections".to_owned());
    }
    match host.hba().blocked().all {
        true => Err("the group is fenced".to_owned()),
        false => Ok(()),
    }
}

/// Parses the lag limit from the query string, and refuses any other parameter. If a misspelt `lag` were ignored, no
/// limit would apply, and reads could go to a standby that is far behind.
fn lag_limit(query: &str) -> Result<Option<u64>, String> {
    let mut limit = None;
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        let bytes = parameter.strip_prefix("lag=").and_then(parse_bytes);
        limit = Some(bytes.ok_or_else(|| {
            format!("cannot read {parameter:?}: /replica takes lag=SIZE, in bytes or with kB, MB, GB or TB, such as lag=16MB")
        })?);
    }
    Ok(limit)
}

fn parse_bytes(text: &str) -> Option<u64> {
    let text = percent_decode_str(text).decode_utf8_lossy().replace([' ', '+'], "").to_ascii_lowercase();
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let power = match text[number.len()..].replace("ib", "b").as_str() {
        "" => 0,
        unit => UNITS.iter().position(|known| *known == unit)?,
    };
    number.parse::<u64>().ok()?.checked_mul(1 << (10 * power))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lag_limit_is_bytes_with_an_optional_unit() {
        assert_eq!(lag_limit(""), Ok(None));
        for (text, bytes) in [
            ("0", 0),
            ("1048576", 1 << 20),
            ("10B", 10),
            ("2kB", 2 << 10),
            ("16MB", 16 << 20),
            ("16%20mb", 16 << 20),
            ("1GiB", 1 << 30),
            ("1TB", 1 << 40),
        ] {
            assert_eq!(lag_limit(&format!("lag={text}")), Ok(Some(bytes)), "{text}");
        }
        for query in
            ["lag=", "lag", "lag=-1", "lag=5s", "lag=1.5MB", "lag=MB", "lag=é", "lag=99999999999TB", "lga=1"]
        {
            assert!(lag_limit(query).unwrap_err().contains("lag=16MB"), "{query}");
        }
    }
}
