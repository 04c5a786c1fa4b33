//! Checks of the listed tenants that the dry runs of their changes do not make.

use std::collections::BTreeMap;

use reeve_client::v1;
use reeve_convert as convert;
use reeve_domain::consequence::{Consequence, Kind};
use reeve_domain::values::{Claim, Slug};

use super::Tenant;
use crate::commands::apply::kind::{Change, Findings};
use crate::commands::apply::plan::{Pair, Plan, Step};
use crate::commands::tenant;
use crate::failure::{Exit, Failure};
use crate::session::Session;

/// Finds the deleted or lost tenants that could not come back after the plan.
pub(super) fn add_recoverable(pairs: &[Pair<'_, Tenant>], fleet: &[Tenant], plan: &mut Plan) {
    let mut gained = BTreeMap::new();
    for pair in pairs {
        gained.extend(pair.wanted.all_claims().into_iter().map(|claim| (claim, pair.wanted.slug.clone())));
    }
    for claim in fleet.iter().flat_map(Tenant::all_claims) {
        gained.remove(&claim);
    }
    if let Some(pair) = pairs.iter().find(|pair| gained.values().any(|slug| *slug == pair.wanted.slug)) {
        plan.add(Step::check("tenant", pair.wanted.slug.clone(), pair.position.clone(), Gained(gained)));
    }
}

/// The slugs and claims that no tenant has now, each with the slug of the tenant that gets it.
pub(super) struct Gained(pub BTreeMap<Claim, String>);

impl Gained {
    pub fn consequence(&self, former: &v1::RecoverableTenant) -> Option<Consequence> {
        let (id, slug) = (&former.tenant_id, &former.slug);
        let claims =
            former.claims.iter().filter_map(|one| convert::claim_from_wire("claims", Some(one)).ok());
        let mut claims = Slug::parse(slug).ok().map(Claim::Slug).into_iter().chain(claims);
        let (claim, taker) = claims.find_map(|claim| self.0.get_key_value(&claim))?;
        let (what, command) = match former.deleted {
            true => ("the deleted tenant", format!("undelete {id}")),
            false => ("the unknown database of", format!("reclaim {id} {slug}")),
        };
        Some(Kind::ClaimsRemoved.because(format!(
            "tenant {taker} takes {claim} from {what} {slug}, without its data; to get that back, first run \
             `reeve tenant {command}`"
        )))
    }
}

impl Change for Gained {
    async fn send(&self, session: &Session, _: bool) -> Result<Findings, Failure> {
        let request = v1::ListSummariesRequest { page_size: 1, with_recoverable: true, ..Default::default() };
        let listed = session.api()?.backups().list_summaries(session.ask(request)).await?.into_inner();
        let found: Vec<Consequence> =
            listed.recoverable.iter().filter_map(|one| self.consequence(one)).collect();
        session.check_consequences(&found, true)?;
        Ok(Findings::default())
    }
}

/// The registry checks a canary only when a rollout starts, which may be weeks after the mistake was made.
pub(super) fn add_canaries(pairs: &[Pair<'_, Tenant>], fleet: &[Tenant], plan: &mut Plan) {
    for canary in std::mem::take(&mut plan.canaries) {
        let mut known = pairs.iter().map(|pair| pair.wanted).chain(fleet);
        match known.find(|one| one.slug == canary.tenant) {
            Some(one) if one.schema.channel == canary.channel => {}
            Some(one) => {
                let why = other_channel(&one.slug, &one.schema.channel);
                plan.problems.add(canary.position, format!("channel {}: {why}", canary.channel));
            }
            None => {
                let check = UnlistedCanary { channel: canary.channel.clone(), tenant: canary.tenant };
                plan.add(Step::check("channel", canary.channel, canary.position, check));
            }
        }
    }
}

/// It may be an id, or a copy.
struct UnlistedCanary {
    channel: String,
    tenant: String,
}

impl Change for UnlistedCanary {
    async fn send(&self, session: &Session, _: bool) -> Result<Findings, Failure> {
        let name = &self.tenant;
        let why = match tenant::get(session, name).await.map(|(found, _)| found.schema.unwrap_or_default()) {
            Ok(schema) if schema.channel == self.channel => return Ok(Findings::default()),
            Ok(schema) => other_channel(name, &schema.channel),
            Err(failure) if matches!(failure.exit, Exit::NotFound | Exit::Usage) => {
                format!("rollout.canary_tenants: there is no tenant {name}")
            }
            Err(failure) => return Err(failure),
        };
        Err(Failure::usage(why, ""))
    }
}

fn other_channel(tenant: &str, channel: &str) -> String {
    format!("rollout.canary_tenants: {tenant} follows channel {channel}")
}

/// Refuses a new time zone that this computer does not know. Returns what only PostgreSQL can check.
pub(super) fn database_settings(current: Option<&Tenant>, wanted: &Tenant) -> Result<Option<String>, String> {
    let mut names = Vec::new();
    for (name, value) in &wanted.database_settings {
        if current.is_some_and(|current| current.database_settings.get(name) == Some(value)) {
            continue;
        }
        if name == "timezone" && is_unknown_zone(value) {
            return Err(format!(
                "database_settings.timezone: this computer's time zone database lacks {value}; write the zone's \
                 current name, such as Asia/Ho_Chi_Minh"
            ));
        }
        names.push(name.as_str());
    }
    Ok((!names.is_empty()).then(|| format!("whether PostgreSQL accepts the value of {}", names.join(", "))))
}

/// Judges only names of the form Area/City, because PostgreSQL also accepts offsets and POSIX rules.
fn is_unknown_zone(value: &str) -> bool {
    let is_place = value.contains('/') && !value.contains(|c: char| c.is_ascii_digit());
    is_place && jiff::tz::db().get("Europe/Berlin").is_ok() && jiff::tz::db().get(value).is_err()
}
