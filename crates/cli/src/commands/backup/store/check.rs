//! Asks the members of a region to test a store before it is added, and shows the results.

use std::time::Duration;

use reeve_client::v1;
use reeve_client::v1::member_store_check::State;
use reeve_domain::machine::frozen_text::CANNOT_ARCHIVE_WAL;
use serde::Serialize;

use crate::commands::backup::views;
use crate::failure::{Failure, refused};
use crate::output::{Page, Show, col, table, wrap};
use crate::session::Session;

pub(super) const NOT_ADDED: &str = "the store was not added";
const POLL_EVERY: Duration = Duration::from_millis(250);

/// A store that was added, with the members' test results.
#[derive(Serialize)]
pub(super) struct Added {
    #[serde(flatten)]
    pub store: views::Store,
    /// Empty if no member was asked.
    pub checks: Vec<MemberCheck>,
}

#[derive(Serialize)]
pub(super) struct MemberCheck {
    member: String,
    /// "passed" or "not checked".
    result: &'static str,
    detail: String,
}

impl MemberCheck {
    pub(super) fn has_passed(&self) -> bool {
        self.detail.is_empty()
    }
}

impl Show for Added {
    fn page(&self) -> Page {
        let row = |check: &MemberCheck| {
            let result = match check.has_passed() {
                true => check.result.to_owned(),
                false => format!("{}: {}", check.result, check.detail),
            };
            vec![check.member.clone(), result]
        };
        let checks = table([col("MEMBER"), wrap("TEST")], self.checks.iter().map(row));
        self.store.page().and(checks.or("not checked by any member"))
    }
}

/// Asks the region's members to test the store `name`. Fails if a member cannot use the store.
pub(super) async fn run(
    session: &Session,
    request: &v1::AddStoreRequest,
    name: &str,
) -> Result<Vec<MemberCheck>, Failure> {
    let request = v1::AddStoreRequest {
        request_id: reeve_client::request_id(),
        validate_only: false,
        check_only: true,
        ..request.clone()
    };
    let started = session.api()?.backups().add_store(session.ask(request)).await;
    let id = started.map_err(refused(NOT_ADDED))?.into_inner().check_id;
    loop {
        let request = session.ask(v1::GetStoreCheckRequest { store: name.to_owned() });
        let check = session.api()?.backups().get_store_check(request).await;
        let check = check.map_err(refused(NOT_ADDED))?.into_inner();
        if check.check_id != id {
            let failure = Failure::error(NOT_ADDED, "another command is adding the same store");
            return Err(failure.fix("wait for that command to finish, then try again"));
        }
        if check.members.iter().all(|member| member.state() != State::Pending) {
            return conclude(check.members);
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

fn conclude(members: Vec<v1::MemberStoreCheck>) -> Result<Vec<MemberCheck>, Failure> {
    let failed: Vec<_> = members.iter().filter(|member| member.state() == State::Failed).collect();
    if let [first, others @ ..] = failed.as_slice() {
        let mut why = format!("the store's test failed on {}: {}", first.member, first.detail);
        if !others.is_empty() {
            let names: Vec<_> = others.iter().map(|other| other.member.as_str()).collect();
            why = format!("{why}; it also failed on {}", names.join(", "));
        }
        let fix = match first.detail.starts_with(CANNOT_ARCHIVE_WAL) {
            true => {
                "correct that, or add --pitr-days 0 to turn off point-in-time recovery; nothing was changed"
            }
            false => "correct that and try again; nothing was changed",
        };
        return Err(Failure::error(NOT_ADDED, why).fix(fix));
    }
    let check = |member: v1::MemberStoreCheck| MemberCheck {
        result: match member.state() {
            State::Passed => "passed",
            _ => "not checked",
        },
        member: member.member,
        detail: member.detail,
    };
    Ok(members.into_iter().map(check).collect())
}
