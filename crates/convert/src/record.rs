//! Converts signed agent records.

use crate::signed_record::SignedRecord;

use reeve_proto::v1;

impl From<SignedRecord> for v1::SignedRecord {
    fn from(signed: SignedRecord) -> v1::SignedRecord {
        v1::SignedRecord {
            statement: signed.statement,
            signature: signed.signature,
            chain: signed.chain.into_iter().map(serde_bytes::ByteBuf::into_vec).collect(),
        }
    }
}

impl From<v1::SignedRecord> for SignedRecord {
    fn from(wire: v1::SignedRecord) -> SignedRecord {
        SignedRecord {
            statement: wire.statement,
            signature: wire.signature,
            chain: wire.chain.into_iter().map(serde_bytes::ByteBuf::from).collect(),
        }
    }
}
