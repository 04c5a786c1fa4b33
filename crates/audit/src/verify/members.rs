//! Verifies that each member's segments form the chain that the checkpoints sign, and that every part of a segment is
//! present and unchanged. A segment is a batch of audit records from one member (a PostgreSQL server). A part holds
//! one tenant's records in a segment.
//!
//! The certificates in the segments do not need to be checked against a trusted root. A checkpoint signs the hash of
//! each chain's last segment (the head), and that hash covers all earlier segments.

use std::collections::{BTreeMap, HashMap};

use futures::{StreamExt, stream};
use reeve_domain::audit::store::layout::{self, PartName};
use reeve_domain::values::Name;
use reeve_proto::audit_segment::{Checked, Head};
use reeve_storage::store::{Store, StoreError};

use super::checkpoints::History;
use super::{Kind, Object, Report, Trust, list, range};
use crate::checkpoint::{Expiry, FLEET, MemberHead};
use crate::objects::{self, PARALLEL};

/// Maps the id of a segment's part to the stored objects that hold the part.
type Parts<'a> = HashMap<String, Vec<(PartName, &'a Object<'a>)>>;

pub(super) async fn verify(
    stores: &[Store],
    history: &History,
    trust: &Trust,
    report: &mut Report,
) -> Result<(), StoreError> {
    let listed = list(stores, layout::MEMBERS).await?;
    let mut entries: BTreeMap<String, BTreeMap<u64, (Name, &Object)>> = BTreeMap::new();
    for object in &listed {
        if let Some((member, entry)) = objects::parse_entry(&object.name) {
            let of_member = entries.entry(member.to_string()).or_default();
            of_member.insert(entry, (member, object));
        }
    }
    let days = list(stores, layout::DAYS).await?;
    let mut parts = Parts::new();
    for object in &days {
        if let Some(name) = PartName::parse(&object.name) {
            parts.entry(name.id.clone()).or_default().push((name, object));
        }
    }
    let unknown = trust.members.iter().flatten().filter(|member| !history.members.contains_key(*member));
    for member in unknown {
        report.not_checked.push(format!("member {member}, which no checkpoint names"));
    }
    let mut unsigned = 0;
    for (member, heads) in &history.members {
        if trust.members.as_ref().is_some_and(|wanted| !wanted.contains(member)) {
            entries.remove(member);
            report.not_checked.push(format!("the records of member {member}"));
            continue;
        }
        let chain = Chain::new(member, heads, &history.expiry, &parts);
        let mut stored = entries.remove(member).unwrap_or_default();
        stored.retain(|entry, _| *entry > chain.expired);
        unsigned += stored.split_off(&chain.last.saturating_add(1)).len();
        chain.verify(stored, report).await?;
    }
    unsigned += entries.values().map(BTreeMap::len).sum::<usize>();
    if report.segments > 0 {
        report.not_checked.push(format!(
            "the last {} bytes of each object in {} and {}, which only the registry can check; \
             if those bytes were altered, `reeve audit search` warns and skips the object",
            layout::TAG_BYTES,
            layout::DAYS,
            layout::MEMBERS
        ));
    }
    if unsigned > 0 {
        let text = format!("{unsigned} segments that are newer than the last checkpoint");
        report.not_checked.push(text);
    }
    Ok(())
}

/// The signed heads of one member's chain. For each segment, the store has a numbered object, called an entry, that
/// lists the segment's parts. This struct identifies a segment by its entry number.
struct Chain<'a> {
    member: &'a str,
    /// The signed heads by entry number, each with the number of its checkpoint.
    heads: BTreeMap<u64, Vec<(u64, &'a MemberHead)>>,
    /// Maps an entry number to the first checkpoint that covers that entry and all earlier entries.
    covered: BTreeMap<u64, u64>,
    /// The number of the last entry that may have expired.
    expired: u64,
    /// The number of the last entry that a checkpoint signs.
    last: u64,
    expiry: &'a Expiry,
    parts: &'a Parts<'a>,
}

impl<'a> Chain<'a> {
    fn new(
        member: &'a str,
        heads: &'a [(u64, MemberHead)],
        expiry: &'a Expiry,
        parts: &'a Parts<'a>,
    ) -> Chain<'a> {
        let mut chain = Chain {
            member,
            heads: BTreeMap::new(),
            covered: BTreeMap::new(),
            expired: 0,
            last: 0,
            expiry,
            parts,
        };
        for (number, head) in heads {
            chain.heads.entry(head.entry).or_default().push((*number, head));
            // After a restore from a backup, the registry may sign an old head again. Such a head covers no new
            // entries.
            if head.entry > chain.last {
                chain.covered.insert(head.entry, *number);
                chain.last = head.entry;
            }
            if *number <= expiry.of(FLEET) {
                chain.expired = chain.last;
            }
        }
        chain
    }

    async fn verify(
        &self,
        stored: BTreeMap<u64, (Name, &Object<'_>)>,
        report: &mut Report,
    ) -> Result<(), StoreError> {
        let reads = stored.iter().map(|(entry, (name, object))| async move {
            let Some(bytes) = object.read().await? else {
                return Ok::<_, StoreError>(None);
            };
            let mut found = Report::default();
            let segment = self.check(*entry, name, object, &bytes, &mut found).await?;
            Ok(Some((*entry, segment, found)))
        });
        let mut reads = stream::iter(reads).buffered(PARALLEL);
        let (mut last, mut before) = (self.expired, self.signed_head(self.expired));
        while let Some(read) = reads.next().await {
            let Some((entry, segment, mut found)) = read? else {
                continue;
            };
            report.problems.append(&mut found.problems);
            report.database_records += found.database_records;
            if entry > last + 1 {
                self.missing(last + 1, entry - 1, report);
            } else if let Some(segment) = &segment {
                self.check_link(entry, segment, before.as_ref(), report);
            }
            report.segments += u64::from(segment.is_some());
            (last, before) = (entry, segment.map(|segment| segment.head()));
        }
        if last < self.last {
            self.missing(last + 1, self.last, report);
        }
        Ok(())
    }

    /// Checks an entry and its parts. Returns `None` if the entry is unreadable.
    async fn check(
        &self,
        entry: u64,
        member: &Name,
        object: &Object<'_>,
        bytes: &[u8],
        report: &mut Report,
    ) -> Result<Option<Checked>, StoreError> {
        let number = self.checkpoint_of(entry);
        let segment = match objects::parse_segment(bytes) {
            Ok(segment) => segment,
            Err(why) => {
                report.add(Kind::Altered, number, format!("{}: {why}", object.name));
                return Ok(None);
            }
        };
        let mut signed = self.heads.get(&entry).into_iter().flatten();
        if let Some((by, _)) = signed.find(|(_, head)| segment.hash != head.hash.0) {
            let detail = format!("{} is not the segment that checkpoint {by} signs", object.name);
            report.add(Kind::Altered, *by, detail);
        }
        let hash: [u8; 32] = segment.hash.as_slice().try_into().unwrap_or_default();
        for (index, summary) in segment.header.parts.iter().enumerate() {
            let tenant = summary.tenant_id.as_str();
            if number <= self.expiry.of(tenant) {
                continue;
            }
            let id = PartName::id(member, segment.header.sequence, index, &hash);
            let mut copies = Vec::new();
            for (name, copy) in self.parts.get(&id).into_iter().flatten() {
                copies.extend(copy.read().await?.map(|bytes| (name, copy, bytes)));
            }
            if copies.is_empty() {
                let owner = if tenant.is_empty() { "the server" } else { tenant };
                let detail = format!("the store lacks the records of {owner} that {} lists", object.name);
                report.add(Kind::Missing, number, detail);
                continue;
            }
            for (name, copy, bytes) in copies {
                let part = objects::parse_segment(&bytes);
                let is_intact = part.is_ok_and(|part| part.hash == hash && part.records.contains_key(tenant));
                // Check the object's name too, because `reeve audit search` finds parts by their names.
                if !is_intact || !objects::is_name_of(name, summary) {
                    report.add(Kind::Altered, number, format!("{} was altered or renamed", copy.name));
                }
            }
            report.database_records += u64::from(summary.records);
        }
        Ok(Some(segment))
    }

    /// Checks that `segment` follows the previous segment, which `before` identifies. The argument `before` is `None`
    /// if this is the first entry, or if the previous entry is unreadable.
    fn check_link(&self, entry: u64, segment: &Checked, before: Option<&Head>, report: &mut Report) {
        let (member, starts) = (self.member, segment.header.sequence == 1);
        match before {
            Some(before) if segment.follows(before) => {}
            None if starts || entry > 1 => {}
            Some(before) if starts && before.chain_id != segment.header.chain_id => {
                report.notes.push(format!("member {member} started a new chain with segment {entry}"));
                let signed = self.heads.range(..entry).next_back().map_or(0, |(signed, _)| *signed);
                if signed + 1 < entry {
                    let segments = range("segment", signed + 1, entry - 1);
                    let text =
                        format!("{segments} of member {member}: no checkpoint signs the end of that chain");
                    report.not_checked.push(text);
                }
            }
            _ => {
                let number = self.checkpoint_of(entry);
                let detail = format!(
                    "segment {entry} of member {member}, in checkpoint {number}, does not follow the one before it: \
                     segments were lost or replaced"
                );
                report.add(Kind::Gap, number, detail);
            }
        }
    }

    fn missing(&self, first: u64, last: u64, report: &mut Report) {
        let detail = format!("the store lacks {} of member {}", range("segment", first, last), self.member);
        report.add(Kind::Missing, self.checkpoint_of(first), detail);
    }

    fn signed_head(&self, entry: u64) -> Option<Head> {
        let (_, head) = self.heads.get(&entry)?.first()?;
        Some(Head { chain_id: head.chain_id.clone(), sequence: head.sequence, hash: head.hash.0.to_vec() })
    }

    fn checkpoint_of(&self, entry: u64) -> u64 {
        self.covered.range(entry..).next().map_or(0, |(_, number)| *number)
    }
}
