//! The names of the objects in the audit store. A search uses these names as its index.
//!
//! ```text
//! audit/marker                                                           shows that the folder is mounted
//! audit/postgres/2026-12-29/t_0123456789ab/LAST_FIRST_MEMBER_SEQUENCE_PART_HASH.v1   one tenant's part of a segment
//! audit/postgres/2026-12-29/server/…                                     a part that belongs to no tenant
//! audit/members/MEMBER/ENTRY.v1                                          the segment minus its parts, written last
//! ```
//!
//! A member is one PostgreSQL server of a group. A segment is a batch of one member's audit records, divided into
//! parts by tenant. Each object except the marker is an encoded `AuditSegment`, followed by an authentication tag of
//! [`TAG_BYTES`] bytes. Only the registry can verify the tag.

use crate::digest::Hash;
use crate::ids::{Stamp, TenantId};
use crate::values::Name;

pub const MARKER: &str = "audit/marker";
/// The folder that has one subfolder for each UTC day.
pub const DAYS: &str = "audit/postgres";
/// The folder that has one subfolder for each member.
pub const MEMBERS: &str = "audit/members";
/// Replaces the tenant id in the names of parts that have no tenant.
pub const SERVER: &str = "server";
/// The length of an object's tag. The tag is an HMAC-SHA-256 that the registry computes over the object's name and
/// content.
pub const TAG_BYTES: usize = 32;

/// The name of a day's subfolder in [`DAYS`]. These names sort by time.
pub fn day(at: Stamp) -> String {
    let (year, month, day) = at.date();
    format!("{year:04}-{month:02}-{day:02}")
}

/// The object name for one of a member's segments. `entry` is the segment's number. The object holds the segment
/// without its parts, which are stored as separate objects.
pub fn entry(member: &Name, entry: u64) -> String {
    format!("{MEMBERS}/{member}/{entry:012}.v1")
}

/// The name of one part's object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartName {
    /// The time of the part's latest record. `first` is the time of its earliest record.
    pub last: Stamp,
    pub first: Stamp,
    /// Identifies the part. The ids of one member's parts sort in the order of that member's hash chain.
    pub id: String,
    /// `None` if the part's records are about the server itself. Also `None` if the member is not allowed to send
    /// records for the tenant that the part names.
    pub tenant: Option<TenantId>,
}

impl PartName {
    /// Builds a part's id. `hash` is the segment's hash, and `index` is the part's position in the segment's header.
    pub fn id(member: &Name, sequence: u64, index: usize, hash: &Hash) -> String {
        let short: String = hash[..8].iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{member}_{sequence:012}_{index:04}_{short}")
    }

    pub fn object(&self) -> String {
        let owner = self.tenant.as_ref().map_or(SERVER, TenantId::as_str);
        let (day, last, first, id) = (day(self.last), self.last.0, self.first.0, &self.id);
        format!("{DAYS}/{day}/{owner}/{last:013}_{first:013}_{id}.v1")
    }

    /// Parses an object's name. Accepts only names in exactly the form that [`PartName::object`] returns.
    pub fn parse(object: &str) -> Option<PartName> {
        let mut folders = object.rsplit('/');
        let mut fields = folders.next()?.strip_suffix(".v1")?.splitn(3, '_');
        let mut time = || fields.next().filter(|text| text.len() == 13)?.parse().ok().map(Stamp);
        let (last, first) = (time()?, time()?);
        let name = PartName {
            last,
            first,
            id: fields.next()?.to_owned(),
            tenant: TenantId::parse(folders.next()?).ok(),
        };
        (name.object() == object).then_some(name)
    }
}
