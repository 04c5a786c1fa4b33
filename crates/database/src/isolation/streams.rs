//! Recognises the slots and other objects that belong to a registered change stream or to a move, so that the
//! isolation rule F13 does not report them.
//!
//! A move's objects are recognised by their names alone. This is safe because only the admin account can create these
//! objects, and the agent removes them when the move ends.
//!
//! A finding's subject is the text that names the object. The catalog queries build this text. Its format must not
//! change, because the finding's id is a hash of the subject.

use std::collections::BTreeMap;

use reeve_domain::machine::frozen_text::{EVENT_TRIGGER, FUNCTION, IN_DATABASE, PUBLICATION, RUNS_AS, SLOT};

use crate::cdc::RESEND_SUFFIX;
use crate::cdc::slots::PREFIX;
use crate::identifiers::tenant_of;
use crate::online::source;

/// The publications that a tenant's streams share. If a tenant creates a publication with one of these names, it is
/// still reported. Its subject ends in "is owned by …", and therefore does not match this list.
const PUBLICATIONS: [&str; 3] = ["reeve_cdc_tables", "reeve_cdc_inserts", "reeve_cdc_updates"];
/// The streams' event triggers. A tenant cannot create event triggers.
const EVENT_TRIGGERS: [&str; 4] = ["reeve_cdc_start", "reeve_cdc_end", "reeve_cdc_rewrite", "reeve_cdc_drop"];
/// The streams' function, which runs as the admin account.
const FUNCTIONS: [&str; 2] = [
    "_reeve_agent.cdc_follow_ddl()",
    // Release 0.2 created the function under this name. It is replaced the next time a stream starts.
    "reeve_cdc_follow_ddl()",
];

/// Replaces the placeholders in a query that builds findings' subjects. [`Registered`] matches the same constants.
pub(super) fn fill_subjects(sql: &str) -> String {
    sql.replace("{slot}", SLOT)
        .replace("{in_database}", IN_DATABASE)
        .replace("{publication}", PUBLICATION)
        .replace("{event_trigger}", EVENT_TRIGGER)
        .replace("{function}", FUNCTION)
        .replace("{runs_as}", RUNS_AS)
}

/// Maps each stream's slot name to the stream's database. `None` if the registry has not sent its list of streams yet.
pub struct Registered(pub Option<BTreeMap<String, String>>);

impl Registered {
    /// Merges two lists of streams: one taken before the catalogs were read, and one taken afterwards. This avoids a
    /// finding for a stream that was created or removed in between.
    pub fn or_since(self, later: Registered) -> Registered {
        let both = self.0.zip(later.0);
        Registered(both.map(|(before, after)| before.into_iter().chain(after).collect()))
    }

    /// Whether a finding's subject names a slot that belongs to a stream or to a move. The slot must be in the
    /// tenant's database.
    pub fn has_slot(&self, subject: &str) -> bool {
        let slot = subject.strip_prefix(SLOT);
        let slot = slot.and_then(|rest| rest.split_once(IN_DATABASE));
        slot.is_some_and(|(name, database)| match &self.0 {
            _ if is_of_move(name) => tenant_of(database).is_some(),
            Some(streams) => {
                let name = name.strip_suffix(RESEND_SUFFIX).unwrap_or(name);
                // A move creates a stream's slot while the tenant's new database still has another name.
                let is_copy_of = |own: &str| tenant_of(database).is_some_and(|tenant| tenant.as_str() == own);
                streams.get(name).is_some_and(|own| own == database || is_copy_of(own))
            }
            None => name.starts_with(PREFIX),
        })
    }

    /// Whether the subject is an object that a stream or a move of this database needs.
    pub(super) fn has_object(&self, subject: &str, database: &str, account: &str) -> bool {
        let publication = subject.strip_prefix(PUBLICATION);
        if publication.is_some_and(source::is_name) {
            return true;
        }
        let has_stream = |streams: &BTreeMap<String, String>| streams.values().any(|own| own == database);
        let function =
            subject.strip_prefix(FUNCTION).and_then(|rest| rest.strip_suffix(account)?.strip_suffix(RUNS_AS));
        let is_of_streams = publication.is_some_and(|name| PUBLICATIONS.contains(&name))
            || subject.strip_prefix(EVENT_TRIGGER).is_some_and(|name| EVENT_TRIGGERS.contains(&name))
            || function.is_some_and(|name| FUNCTIONS.contains(&name));
        is_of_streams && self.0.as_ref().is_none_or(has_stream)
    }
}

/// Whether a finding's subject names a move's slot, in any database.
pub fn is_slot_of_move(subject: &str) -> bool {
    subject.strip_prefix(SLOT).is_some_and(is_of_move)
}

/// Whether a slot belongs to a move. Only the start of the name is compared, because a move's temporary slots have a
/// suffix.
fn is_of_move(slot: &str) -> bool {
    slot.get(..source::PREFIX.len() + 16).is_some_and(source::is_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_registered_stream_in_its_own_database_is_accepted() {
        let known = Registered(Some([("reeve_cdc_a".to_owned(), "t_1".to_owned())].into()));
        // `expected` has two results: whether the subject is accepted after the registry's list has arrived, and
        // whether it is accepted before that.
        for (subject, database, expected) in [
            ("replication slot reeve_cdc_a: in database t_1", "", [true, true]),
            ("replication slot reeve_cdc_a_resend: in database t_1", "", [true, true]),
            ("replication slot reeve_cdc_a: in database t_2", "", [false, true]),
            ("replication slot reeve_cdc_b: in database t_1", "", [false, true]),
            ("replication slot reeve_cdc_a: physical", "", [false, false]),
            ("replication slot debezium: in database t_1", "", [false, false]),
            ("publication reeve_cdc_inserts", "t_1", [true, true]),
            ("publication reeve_cdc_inserts", "t_2", [false, true]),
            ("publication reeve_cdc_inserts is owned by t_1_ddl", "t_1", [false, false]),
            ("event trigger reeve_cdc_drop", "t_1", [true, true]),
            ("event trigger reeve_cdc_tables", "t_1", [false, false]),
            ("function reeve_cdc_follow_ddl() runs as ctl_agent", "t_1", [true, true]),
            ("function reeve_cdc_follow_ddl() runs as postgres", "t_1", [false, false]),
            ("publication reeve_cdc_other", "t_1", [false, false]),
            ("replication slot reeve_move_0123456789abcdef: in database t_000000000001", "", [true, true]),
            ("replication slot reeve_move_0123456789abcdef: in database postgres", "", [false, false]),
            ("replication slot reeve_move_mine: in database t_000000000001", "", [false, false]),
            ("publication reeve_move_0123456789abcdef", "t_2", [true, true]),
            ("publication reeve_move_0123456789abcdef is owned by t_2_ddl", "t_2", [false, false]),
        ] {
            let accepts =
                |it: &Registered| it.has_slot(subject) || it.has_object(subject, database, "ctl_agent");
            assert_eq!([&known, &Registered(None)].map(accepts), expected, "{subject}");
        }
    }
}
