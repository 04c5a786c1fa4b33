//! The results of a group's integrity checks.

use reeve_proto::v1::integrity_service_client::IntegrityServiceClient;
use reeve_proto::v1::{self, database_integrity::State};
use tonic::Status;

use crate::console::format::path;
use crate::console::markup::{self, Markup, Tone, badge, join, link, message, muted, nothing, text};
use crate::console::visit::{Visit, read};

/// The maximum number of rows in the table. Damaged databases come first.
const ROWS_MAX: usize = 20;

/// Shows the number of databases in each state, and lists the databases that are damaged or not checked.
pub(super) async fn of_group(visit: &Visit, group: &str) -> Result<Markup, Status> {
    visit.require_leader()?;
    let request = v1::GetIntegrityRequest { group: group.to_owned(), ..Default::default() };
    let response = IntegrityServiceClient::new(visit.channel()).get_integrity(read(request)).await?;
    let databases = response.into_inner().databases;
    let with = |state| databases.iter().filter(move |one| one.state() == state);
    let states = [State::Intact, State::Damaged, State::NotChecked];
    let counts = states.map(|state| (label(visit, state).1, text(visit.count(with(state).count() as u64))));
    let rows = with(State::Damaged).chain(with(State::NotChecked)).take(ROWS_MAX);
    let rows: Vec<_> = rows.map(|one| row(visit, one)).collect();
    let headings = [visit.t("Tenant"), visit.t("Member"), visit.t("Result"), visit.t("Details")];
    let table = match rows.is_empty() {
        true => nothing(),
        false => markup::table(headings, rows, ""),
    };
    Ok(join([markup::figures(counts.into()), table]))
}

fn row(visit: &Visit, database: &v1::DatabaseIntegrity) -> [Markup; 4] {
    let (tone, state) = label(visit, database.state());
    [
        match database.slug.as_str() {
            "" => muted(visit.t("the server's other data")),
            slug => link(path(&["tenants", slug]), slug),
        },
        text(&database.member),
        badge(tone, state),
        message(&database.detail),
    ]
}

fn label(visit: &Visit, state: State) -> (Tone, String) {
    match state {
        State::Intact => (Tone::Good, visit.t("intact")),
        State::Damaged => (Tone::Bad, visit.t("damaged")),
        State::NotChecked | State::Unspecified => (Tone::Neutral, visit.t("not checked")),
    }
}
