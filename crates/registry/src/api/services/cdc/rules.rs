//! Parses, encodes and decodes a stream's tables and masking rules.

use prost::Message;
use reeve_convert::{self as convert, BadField};
use reeve_domain::Refusal;
use reeve_domain::stream::cdc::{self, RULES_BYTES_MAX, command};
use reeve_proto::v1;
use tonic::Status;

use crate::api::status;

/// Parses table names, and returns them sorted, as "schema.table". An error gives the index of the first invalid name.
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

/// Encodes the masking rules for storage. `tables` must be sorted.
///
/// Rules for tables that are not in `tables` are kept, because the parent and child tables of a listed table need
/// rules too. These extra rules are dropped only if the result would otherwise exceed the size limit.
pub(super) fn encode(rules: Option<&v1::MaskRules>, tables: &[String]) -> Result<Option<Vec<u8>>, BadField> {
    let mut encoded = None;
    if let Some(rules) = rules {
        convert::mask::rules_from_wire("mask", rules)?;
        let keeps_all =
            tables.is_empty() || cdc::rules_bytes(tables, None) + rules.encoded_len() <= RULES_BYTES_MAX;
        let mut used = rules.clone();
        used.tables.retain(|rule| keeps_all || tables.binary_search(&rule.table).is_ok());
        encoded = Some(used.encode_to_vec());
    }
    if cdc::rules_bytes(tables, encoded.as_deref()) > RULES_BYTES_MAX {
        let kib = RULES_BYTES_MAX >> 10;
        let why = format!(
            "may be at most {kib} KiB, including table names; stream fewer tables, or use several streams"
        );
        return Err(BadField::new("mask", why));
    }
    Ok(encoded)
}

pub(super) fn decode(mask: Option<&[u8]>) -> Result<Option<v1::MaskRules>, Status> {
    let decoded = mask.map(v1::MaskRules::decode).transpose();
    decoded.map_err(|error| status::internal("decoding masking rules", &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_for_unlisted_tables_are_dropped_only_above_the_size_limit() {
        for (count, expected) in [(3, 3), (3_000, 3_000), (RULES_BYTES_MAX / 16, 1)] {
            let table = |number: usize| v1::MaskTable {
                table: format!("public.table_{number}"),
                empty: true,
                columns: Vec::new(),
            };
            let rules = v1::MaskRules { tables: (0..count).map(table).collect() };
            let stored = encode(Some(&rules), &[table(1).table]).unwrap();
            assert_eq!(decode(stored.as_deref()).unwrap().unwrap().tables.len(), expected);
        }
    }
}
