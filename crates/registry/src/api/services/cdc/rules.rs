//! Parses, stores and reads back a stream's tables and masking rules.

use prost::Message;
use reeve_domain::Refusal;
use reeve_domain::cdc::{self, RULES_BYTES_MAX, command};
use reeve_proto::convert::{self, BadField};
use reeve_proto::v1;
use tonic::Status;

use crate::api::status;

/// Returns the names sorted, as "schema.table". A refusal names the position of the first bad one.
pub(super) fn tables(field: &str, names: &[String]) -> Result<Vec<String>, BadField> {
    let parse = |field: String, names: &[String]| {
        command::parse_tables(names).map_err(|refusal| match refusal {
            Refusal::BadField { why, .. } => BadField::new(field, why),
            other => BadField::new(field, other),
        })
    };
    for (index, name) in names.chunks(1).enumerate() {
        parse(format!("{field}[{index}]"), name)?;
    }
    parse(field.to_owned(), names)
}

/// The rules as they are stored: only those of the named tables, if any are named. `tables` are sorted.
pub(super) fn encode(rules: Option<&v1::MaskRules>, tables: &[String]) -> Result<Option<Vec<u8>>, BadField> {
    let mut encoded = None;
    if let Some(rules) = rules {
        convert::mask::rules_from_wire("mask", rules)?;
        let mut used = rules.clone();
        used.tables
            .retain(|rule| tables.is_empty() || tables.binary_search(&rule.table).is_ok());
        encoded = Some(used.encode_to_vec());
    }
    if cdc::rules_bytes(tables, encoded.as_deref()) > RULES_BYTES_MAX {
        let kib = RULES_BYTES_MAX >> 10;
        let why = format!(
            "may have at most {kib} KiB, with the tables' names; stream fewer tables, or use several streams"
        );
        return Err(BadField::new("mask", why));
    }
    Ok(encoded)
}

pub(super) fn decode(mask: Option<&[u8]>) -> Result<Option<v1::MaskRules>, Status> {
    let decoded = mask.map(v1::MaskRules::decode).transpose();
    decoded.map_err(|error| status::internal("decoding masking rules", &error))
}
