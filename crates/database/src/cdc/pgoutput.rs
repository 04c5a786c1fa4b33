//! Decodes the messages of `pgoutput`, protocol version 1, with values as text. It knows nothing of sinks or envelopes.

use super::polling::MARKER;

/// The microseconds from 1970 to 2000. PostgreSQL's timestamps count from the start of 2000.
const EPOCH_MICROS: i64 = 946_684_800_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("PostgreSQL sent a replication message that cannot be decoded")]
pub struct Malformed;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Message<'a> {
    Begin {
        /// Where the commit record begins.
        commit_lsn: u64,
        /// Microseconds since 1970.
        commit_time: i64,
        xid: u32,
    },
    Commit {
        /// Where the commit record ends.
        end_lsn: u64,
    },
    /// Describes a table. It comes before the table's first change, and again after the table is altered.
    Relation(Relation),
    Insert {
        relation: u32,
        new: Tuple<'a>,
    },
    Update {
        relation: u32,
        /// The old values of the replica identity's columns. If the identity is a key, they are sent only when the key
        /// changed or is stored out of line.
        old: Option<Tuple<'a>>,
        new: Tuple<'a>,
    },
    Delete {
        relation: u32,
        old: Tuple<'a>,
    },
    Truncate(Vec<u32>),
    /// A logical decoding message that `polling` writes when it records a schema change. It holds the table's OID. A
    /// marker may be forged, because any login can write such a message.
    Marker(u32),
    /// An origin, a type's name, or another logical decoding message.
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Relation {
    pub id: u32,
    /// Empty for `pg_catalog`.
    pub schema: String,
    pub name: String,
    /// Whether the table has `REPLICA IDENTITY FULL`.
    pub is_full: bool,
    pub columns: Vec<Column>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Column {
    pub name: String,
    pub type_id: u32,
    pub is_identity: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tuple<'a> {
    /// A value is `None` if it is NULL, or if its position is listed in `unchanged`.
    pub values: Vec<Option<&'a str>>,
    /// The positions of TOAST values that an update did not change. The WAL does not hold them.
    pub unchanged: Vec<usize>,
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Message<'_>, Malformed> {
    let mut input = Input(bytes);
    Ok(match input.u8()? {
        b'B' => Message::Begin {
            commit_lsn: input.u64()?,
            commit_time: input.u64()?.cast_signed().saturating_add(EPOCH_MICROS),
            xid: input.u32()?,
        },
        b'C' => {
            // Skip the flags and the LSN at which the commit record begins.
            input.take(9)?;
            Message::Commit { end_lsn: input.u64()? }
        }
        b'R' => Message::Relation(input.relation()?),
        b'I' => Message::Insert { relation: input.u32()?, new: input.tuple(b"N")? },
        b'U' => Message::Update {
            relation: input.u32()?,
            old: match input.0.first() {
                Some(b'N') => None,
                _ => Some(input.tuple(b"KO")?),
            },
            new: input.tuple(b"N")?,
        },
        b'D' => Message::Delete { relation: input.u32()?, old: input.tuple(b"KO")? },
        b'T' => {
            let (count, _options) = (input.u32()?, input.u8()?);
            Message::Truncate((0..count).map(|_| input.u32()).collect::<Result<_, _>>()?)
        }
        b'M' => input.marker().map_or(Message::Other, Message::Marker),
        b'O' | b'Y' => Message::Other,
        _ => return Err(Malformed),
    })
}

/// The unread bytes of a message.
pub(super) struct Input<'a>(pub &'a [u8]);

impl<'a> Input<'a> {
    pub(super) fn take(&mut self, count: usize) -> Result<&'a [u8], Malformed> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or(Malformed)?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        self.take(N)?.try_into().map_err(|_| Malformed)
    }

    pub(super) fn u8(&mut self) -> Result<u8, Malformed> {
        self.array().map(u8::from_be_bytes)
    }

    fn u16(&mut self) -> Result<u16, Malformed> {
        self.array().map(u16::from_be_bytes)
    }

    fn u32(&mut self) -> Result<u32, Malformed> {
        self.array().map(u32::from_be_bytes)
    }

    pub(super) fn u64(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_be_bytes)
    }

    fn text(&mut self, length: usize) -> Result<&'a str, Malformed> {
        str::from_utf8(self.take(length)?).map_err(|_| Malformed)
    }

    fn name(&mut self) -> Result<String, Malformed> {
        let length = memchr::memchr(0, self.0).ok_or(Malformed)?;
        let name = self.text(length)?;
        self.take(1)?;
        Ok(name.to_owned())
    }

    /// The values of a `DataRow` message.
    pub(super) fn row(&mut self) -> Result<Vec<Option<&'a str>>, Malformed> {
        let count = self.u16()?;
        let value = |_: u16| match self.u32()? {
            u32::MAX => Ok(None),
            length => self.text(length as usize).map(Some),
        };
        (0..count).map(value).collect()
    }

    /// The table's OID, if this logical decoding message is a valid marker. An invalid marker is not an error, because
    /// any login can write a message with any content.
    fn marker(&mut self) -> Option<u32> {
        let (is_transactional, _lsn) = (self.u8().ok()? == 1, self.u64().ok()?);
        let (prefix, length) = (self.name().ok()?, self.u32().ok()?);
        let table = self.text(length as usize).ok()?.parse().ok();
        table.filter(|_| is_transactional && prefix == MARKER)
    }

    fn relation(&mut self) -> Result<Relation, Malformed> {
        let mut relation = Relation {
            id: self.u32()?,
            schema: self.name()?,
            name: self.name()?,
            is_full: self.u8()? == b'f',
            columns: Vec::new(),
        };
        for _ in 0..self.u16()? {
            relation.columns.push(Column {
                is_identity: self.u8()? & 1 == 1,
                name: self.name()?,
                type_id: self.u32()?,
            });
            // Skip the type modifier.
            self.take(4)?;
        }
        Ok(relation)
    }

    fn tuple(&mut self, tags: &[u8]) -> Result<Tuple<'a>, Malformed> {
        if !tags.contains(&self.u8()?) {
            return Err(Malformed);
        }
        let count = usize::from(self.u16()?);
        let (mut values, mut unchanged) = (Vec::with_capacity(count), Vec::new());
        for position in 0..count {
            values.push(match self.u8()? {
                b'n' => None,
                b'u' => {
                    unchanged.push(position);
                    None
                }
                b't' => {
                    let length = self.u32()?;
                    Some(self.text(length as usize)?)
                }
                _ => return Err(Malformed),
            });
        }
        Ok(Tuple { values, unchanged })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tuple<'a>(values: &[Option<&'a str>], unchanged: &[usize]) -> Tuple<'a> {
        Tuple { values: values.to_vec(), unchanged: unchanged.to_vec() }
    }

    #[test]
    fn messages_are_decoded_and_truncated_ones_are_refused() {
        let relation = Relation {
            id: 7,
            schema: "s".into(),
            name: "é".into(),
            is_full: false,
            columns: vec![Column { name: "id".into(), type_id: 23, is_identity: true }],
        };
        let cases: [(&[u8], Message<'_>); 8] = [
            (
                b"B\0\0\0\x01\0\0\0\x02\0\0\0\0\0\0\0\x05\0\0\0\x09",
                Message::Begin { commit_lsn: 0x1_0000_0002, commit_time: EPOCH_MICROS + 5, xid: 9 },
            ),
            (b"C\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02", Message::Commit { end_lsn: 2 }),
            (
                b"R\0\0\0\x07s\0\xc3\xa9\0d\0\x01\x01id\0\0\0\0\x17\xff\xff\xff\xff",
                Message::Relation(relation),
            ),
            (
                b"I\0\0\0\x07N\0\x02t\0\0\0\0n",
                Message::Insert { relation: 7, new: tuple(&[Some(""), None], &[]) },
            ),
            (
                b"U\0\0\0\x07N\0\x02t\0\0\0\x01xu",
                Message::Update { relation: 7, old: None, new: tuple(&[Some("x"), None], &[1]) },
            ),
            (
                b"U\0\0\0\x07K\0\x01t\0\0\0\x01xN\0\x01t\0\0\0\x01y",
                Message::Update {
                    relation: 7,
                    old: Some(tuple(&[Some("x")], &[])),
                    new: tuple(&[Some("y")], &[]),
                },
            ),
            (b"D\0\0\0\x07O\0\x01n", Message::Delete { relation: 7, old: tuple(&[None], &[]) }),
            (b"T\0\0\0\x02\0\0\0\0\x07\0\0\0\x08", Message::Truncate(vec![7, 8])),
        ];
        for (bytes, message) in cases {
            assert_eq!(decode(bytes), Ok(message));
            for length in 0..bytes.len() {
                assert_eq!(decode(&bytes[..length]), Err(Malformed), "{bytes:?} cut at {length}");
            }
        }
        let unknown: [&[u8]; 4] =
            [b"S", b"I\0\0\0\x07K\0\0", b"I\0\0\0\x07N\0\x01b", b"I\0\0\0\x07N\0\x01t\0\0\0\x01\xff"];
        for bytes in unknown {
            assert_eq!(decode(bytes), Err(Malformed), "{bytes:?}");
        }
    }
}
