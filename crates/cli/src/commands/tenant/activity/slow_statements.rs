//! Output for the slow statements that a tenant's group has logged.

use reeve_client::v1;
use serde::Serialize;

use crate::output::{Page, col, cut, spare, table, time, to_the_second, wide};

/// The slow statements that the members have logged for one tenant.
#[derive(Debug, Serialize)]
pub struct SlowLog {
    pub threshold_ms: u32,
    /// Newest first.
    pub statements: Vec<SlowStatement>,
    /// The members that currently cannot log slow statements, each with the reason.
    pub not_checked: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct SlowStatement {
    pub member: String,
    pub start_time: String,
    /// A lower bound, because the agent only samples the running statements.
    pub duration_ms: u64,
    pub waited_for_lock: bool,
    pub statement: String,
}

impl SlowLog {
    /// `None` if the group does not log slow statements.
    pub fn of(members: &[v1::MemberActivity]) -> Option<SlowLog> {
        let logs = || members.iter().filter_map(|one| Some((&one.member, one.slow_log.as_ref()?)));
        let mut all: Vec<(&String, &v1::SlowStatement)> =
            logs().flat_map(|(member, log)| log.statements.iter().map(move |one| (member, one))).collect();
        all.sort_by_key(|(_, one)| std::cmp::Reverse(one.start_time.map(|at| (at.seconds, at.nanos))));
        let statements = all.into_iter().map(|(member, one)| SlowStatement {
            member: member.clone(),
            start_time: time(one.start_time),
            duration_ms: one.duration_ms,
            waited_for_lock: one.waited_for_lock,
            statement: one.statement.clone(),
        });
        Some(SlowLog {
            threshold_ms: logs().next()?.1.threshold_ms,
            statements: statements.collect(),
            not_checked: logs()
                .filter(|(_, log)| !log.not_checked.is_empty())
                .map(|(member, log)| format!("{member}: {}", log.not_checked))
                .collect(),
        })
    }

    pub fn page(&self) -> Page {
        let row = |one: &SlowStatement| {
            vec![
                to_the_second(&one.start_time),
                format!("{} ms", one.duration_ms),
                if one.waited_for_lock { "waited" } else { "" }.to_owned(),
                one.member.clone(),
                one.statement.clone(),
            ]
        };
        let head = [col("STARTED"), col("AT LEAST"), spare("LOCK"), wide("MEMBER"), cut("STATEMENT")];
        let title = format!("Latest statements over {} ms", self.threshold_ms);
        let page = match self.statements.is_empty() {
            true => Page::sentences(format!("{title}: none was logged")),
            false => table(head, self.statements.iter().map(row)).under(title),
        };
        self.not_checked.iter().fold(page, |page, why| {
            page.and(Page::sentences(format!("not checked: slow statements on {why}")))
        })
    }
}
