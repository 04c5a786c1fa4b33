//! The audit log, newest first, with a search.

use reeve_domain::audit::{self, RecordFields};
use reeve_proto::convert::time;
use reeve_proto::v1;
use reeve_proto::v1::audit_service_client::AuditServiceClient;
use tonic::Status;

use crate::console::form::{self, Field};
use crate::console::format;
use crate::console::markup::{self, Emphasis, Markup, Tone, badge, code, join, lines, muted, table, text};
use crate::console::page::{self as layout, Page};
use crate::console::visit::{Visit, local, read};

const PAGE_SIZE: usize = 50;
/// The records that one page of a search looks at. The log has no index by text.
const SEARCH_WINDOW: u32 = 2_000;
/// The records that a tenant's page looks at.
const TENANT_WINDOW: u32 = 200;

pub(super) async fn page(visit: &Visit) -> Result<Page, Status> {
    let found = search(visit)
        .await
        .unwrap_or_else(|status| layout::refusal(&status));
    let fields = [
        Field::text(
            "q",
            visit.t("Search actors, actions and reasons"),
            visit.field("q"),
        ),
        Field::text("tenant", visit.t("Tenant's slug or id"), visit.field("tenant")),
    ];
    let filters = form::filters("/audit", &fields, &visit.t("Search"));
    Ok(Page {
        refresh_ms: if visit.field("q").is_empty() {
            5_000
        } else {
            15_000
        },
        ..Page::live(visit.t("Audit log"), vec![filters, markup::block("card", found)])
    })
}

/// A table of a tenant's newest records. Programs' routine ones would crowd out the changes, so they are shown only
/// if there are no others.
pub(super) async fn newest(visit: &Visit, tenant: &str, count: usize) -> Result<Markup, Status> {
    let records = records(visit, tenant, 0, TENANT_WINDOW).await?;
    let is_routine =
        |record: &RecordFields| matches!(record.action.as_str(), "step.report" | "credential.read");
    let (routine, changes): (Vec<_>, Vec<_>) = records.into_iter().partition(is_routine);
    let mut shown = if changes.is_empty() { routine } else { changes };
    shown.truncate(count);
    Ok(rows(visit, &shown))
}

/// The `count` records before the newest `skip`, newest first. At the log's start the window slides forwards.
async fn records(visit: &Visit, shard: &str, skip: u64, count: u32) -> Result<Vec<RecordFields>, Status> {
    let request = v1::TailRecordsRequest {
        shard: shard.to_owned(),
        newest: skip.saturating_add(count.into()),
        limit: count,
        read: local(),
        ..Default::default()
    };
    let mut stream = AuditServiceClient::new(visit.channel())
        .tail_records(read(request))
        .await?
        .into_inner();
    let mut records = Vec::new();
    while let Some(response) = stream.message().await? {
        let decoded = audit::decode(&response.record.unwrap_or_default().canonical);
        records.push(
            decoded.map_err(|_| Status::data_loss("an audit record is damaged; run `reeve audit verify`"))?,
        );
    }
    records.reverse();
    Ok(records)
}

/// The parameter `skip` counts the newer records, and `before` drops those that were shown although more have arrived.
async fn search(visit: &Visit) -> Result<Markup, Status> {
    let shard = match visit.field("tenant") {
        "" => "*",
        tenant => tenant,
    };
    let skip: u64 = visit.field("skip").parse().unwrap_or(0);
    let before: u64 = visit.field("before").parse().unwrap_or(u64::MAX);
    let window = if visit.field("q").is_empty() {
        PAGE_SIZE as u32 + 1
    } else {
        SEARCH_WINDOW
    };
    let records = records(visit, shard, skip, window).await?;
    let is_at_start =
        records.len() < window as usize || records.last().is_some_and(|oldest| position(oldest, shard) <= 1);
    let selection = select(records, &visit.field("q").to_lowercase(), before);

    let mut links = Vec::new();
    if skip > 0 {
        let first = visit.href_with(&[("skip", ""), ("before", "")]);
        links.push(markup::button(Emphasis::Plain, first, visit.t("Newest records")));
    }
    let has_older = !is_at_start || selection.is_cut;
    if has_older {
        let (skip, before) = (
            skip.saturating_add(selection.read).to_string(),
            selection.before.to_string(),
        );
        let older = visit.href_with(&[("skip", &skip), ("before", &before)]);
        links.push(markup::button(Emphasis::Plain, older, visit.t("Older records")));
    }
    let searched = match has_older && !visit.field("q").is_empty() {
        true => visit.fill(
            "This page searched {} records. Older ones were not checked.",
            &[&visit.count(selection.read)],
        ),
        false => String::new(),
    };
    Ok(join([
        rows(visit, &selection.shown),
        markup::empty(searched),
        markup::block("pager", join(links)),
    ]))
}

fn position(record: &RecordFields, shard: &str) -> u64 {
    if shard == "*" {
        record.revision.0
    } else {
        record.sequence
    }
}

struct Selection {
    shown: Vec<RecordFields>,
    /// How many records were looked at, and the revision of the oldest.
    read: u64,
    before: u64,
    /// The page was full before the last record.
    is_cut: bool,
}

/// One page of the records before a revision that contain each word of `query`, which is in lower case.
fn select(records: Vec<RecordFields>, query: &str, before: u64) -> Selection {
    let mut selection = Selection {
        shown: Vec::new(),
        read: 0,
        before,
        is_cut: false,
    };
    for record in records {
        if selection.shown.len() == PAGE_SIZE {
            selection.is_cut = true;
            break;
        }
        selection.read += 1;
        if record.revision.0 >= before {
            continue;
        }
        selection.before = record.revision.0;
        let fields = [
            &record.actor,
            &record.action,
            &record.resource,
            &record.outcome,
            &record.reason,
            &record.request_id,
        ];
        let searched = fields.map(String::as_str).join("\n").to_lowercase();
        if query.split_whitespace().all(|word| searched.contains(word)) {
            selection.shown.push(record);
        }
    }
    selection
}

fn rows(visit: &Visit, records: &[RecordFields]) -> Markup {
    let row = |record: &RecordFields| {
        let resource = match record.resource.strip_prefix("tenant/") {
            Some(id) => markup::link(format::path(&["tenants", id]), &record.resource),
            None => text(&record.resource),
        };
        let outcome = match record.outcome.as_str() {
            "done" => markup::nothing(),
            other => badge(Tone::Warning, other),
        };
        [
            format::date(Some(time::timestamp(record.stamp))),
            text(format::kind_and_name(&record.actor)),
            join([code(&record.action), outcome]),
            lines([resource, muted(&record.reason)]),
        ]
    };
    let headings = [
        visit.t("Time"),
        visit.t("By"),
        visit.t("Action"),
        visit.t("Details"),
    ];
    table(headings, records.iter().map(row), visit.t("No record was found."))
}
