//! Builds the orders that tell a primary's agent how to run each of its change streams. All orders must fit in one
//! message. An order may carry the stream's rules, which are its table list and its masking rules.

use prost::Message;
use reeve_domain::group::Group;
use reeve_domain::ids::StreamId;
use reeve_domain::stream::cdc::edit::ReplacedDefinition;
use reeve_domain::stream::cdc::last_event::{self, Ended};
use reeve_domain::stream::cdc::status::{self, View};
use reeve_domain::stream::cdc::{self, Spec};
use reeve_domain::{Stamp, State};
use reeve_pki::connector::MESSAGE_BYTES_MAX;
use reeve_proto::v1;
use tonic::Status;

use super::rules;
use super::secrets::Secrets;
use crate::authority::Authority;

/// Once a response reaches this size, the rules of the remaining streams are left out. The agent gets those rules in
/// later responses.
const RULES_BYTES_MAX: usize = 2 << 20;
/// The maximum total size of the orders. The rest of the message is reserved for the list of allowed hosts.
const ORDERS_BYTES_MAX: usize = MESSAGE_BYTES_MAX - (128 << 10);

/// Builds the orders for a group's streams. `reports` show which rules the agent already has.
pub(super) fn of_group(
    authority: &Authority,
    state: &State,
    group: &Group,
    reports: &[v1::StreamReport],
    now: Stamp,
) -> Result<Vec<v1::StreamOrder>, Status> {
    let mut views = status::views(state, Some(&group.name));
    views.retain(View::is_ordered);
    let orders = views.iter().map(|view| without_rules(authority, view, now));
    let mut orders = orders.collect::<Result<Vec<_>, _>>()?;

    let mut bytes: usize = orders.iter().map(Message::encoded_len).sum();
    let mut has_rules = false;
    for (view, order) in views.iter().zip(&mut orders) {
        let is_known = |report: &v1::StreamReport| {
            report.stream_id == order.stream_id && report.rules_hash == order.rules_hash
        };
        if reports.iter().any(is_known) {
            continue;
        }
        let limit = if has_rules { RULES_BYTES_MAX } else { ORDERS_BYTES_MAX };
        let size = rules_bytes(view);
        if bytes + size <= limit {
            add_rules(view, order)?;
            (bytes, has_rules) = (bytes + size, true);
        } else {
            order.mask = no_rows();
        }
    }
    for (id, ended) in last_event::ordered(state, group, now) {
        if bytes > RULES_BYTES_MAX {
            break;
        }
        let order = last(authority, id, ended, now)?;
        bytes += order.encoded_len();
        orders.push(order);
    }
    Ok(orders)
}

fn without_rules(authority: &Authority, view: &View<'_>, now: Stamp) -> Result<v1::StreamOrder, Status> {
    let (stream, spec, edits) = (view.stream, &view.definition.spec, &view.definition.edits);
    let secrets = Secrets::open(authority, &spec.id, &spec.secrets)?;
    Ok(v1::StreamOrder {
        stream_id: stream.id.to_string(),
        tenant_id: stream.tenant.to_string(),
        tenant_slug: view.tenant.slug.to_string(),
        mask_key: secrets.mask_key(&stream.tenant),
        generation: stream.generation,
        event_generation: stream.continued.map_or(0, |continued| continued.generation),
        lsn_offset: stream.continued.map_or(0, |continued| continued.lsn_offset),
        gap: stream.gap.clone(),
        position: stream.position.map_or(0, |position| position.lsn),
        paused: view.hold.is_some(),
        accepted: stream.accepted,
        edit: edits.in_force,
        proposal: edits.pending(),
        rules_hash: edits.rules_hash(stream),
        rules_omitted: true,
        ..to_sink(secrets, spec.former_secret_until, now)?
    })
}

/// Roughly how many bytes `add_rules` adds to an order.
fn rules_bytes(view: &View<'_>) -> usize {
    // Protobuf adds a tag byte and a length byte to each table name.
    let size = |tables: &[String], mask: Option<&[u8]>| cdc::rules_bytes(tables, mask) + 2 * tables.len();
    let edits = &view.definition.edits;
    let specs = edits.proposal.iter().map(|proposal| &proposal.spec);
    let specs = specs.chain([&view.definition.spec]);
    let earlier = edits.earlier_of(view.stream);
    let sizes = specs.map(|spec| size(&spec.tables, spec.mask.as_deref()));
    sizes.chain(earlier.map(|old| size(&old.tables, old.mask.as_deref()))).sum()
}

fn add_rules(view: &View<'_>, order: &mut v1::StreamOrder) -> Result<(), Status> {
    let wire = |tables: &[String], mask: Option<&[u8]>| {
        let tables = tables.to_vec();
        rules::decode(mask).map(|mask| v1::StreamRules { tables, mask })
    };
    let of_spec = |spec: &Spec| wire(&spec.tables, spec.mask.as_deref());
    let of_earlier = |old: &ReplacedDefinition| wire(&old.tables, old.mask.as_deref());
    let (edits, present) = (&view.definition.edits, of_spec(&view.definition.spec)?);
    let proposed = edits.proposal.as_ref().map(|proposal| of_spec(&proposal.spec));
    (order.tables, order.mask) = (present.tables, present.mask);
    order.earlier_rules = edits.earlier_of(view.stream).map(of_earlier).collect::<Result<_, _>>()?;
    order.proposed_rules = proposed.transpose()?;
    order.rules_omitted = false;
    Ok(())
}

fn last(authority: &Authority, id: &StreamId, ended: &Ended, now: Stamp) -> Result<v1::StreamOrder, Status> {
    let secrets = Secrets::open(authority, &ended.definition, &ended.secrets)?;
    Ok(v1::StreamOrder {
        stream_id: id.to_string(),
        tenant_id: ended.tenant.to_string(),
        tenant_slug: ended.slug.to_string(),
        generation: ended.generation,
        end_reason: ended.reason.as_str().to_owned(),
        accepted: true,
        rules_hash: 1,
        mask: no_rows(),
        ..to_sink(secrets, ended.former_secret_until, now)?
    })
}

/// Returns masking rules that forbid sending any column. They are a safeguard, because an order without a mask
/// means that all rows are sent unmasked.
fn no_rows() -> Option<v1::MaskRules> {
    Some(v1::MaskRules::default())
}

/// Builds an order in which only the sink's URL, credentials and signing secrets are set.
fn to_sink(secrets: Secrets, overlap_end: Option<Stamp>, now: Stamp) -> Result<v1::StreamOrder, Status> {
    Ok(v1::StreamOrder {
        credentials: Some(secrets.credentials()?).filter(|stored| stored.encoded_len() > 0),
        sink_url: secrets.url,
        signing_secret: secrets.signing_secret,
        previous_signing_secret: match overlap_end.is_some_and(|end| now < end) {
            true => secrets.former_secret,
            false => String::new(),
        },
        ..Default::default()
    })
}
