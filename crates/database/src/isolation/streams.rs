//! Recognises the slots and other objects that belong to a registered change stream or to a move, so that the
//! isolation rule F13 does not report them.
//!
//! A move's objects are accepted by name: only the admin account can create them, and the agent removes them when the
//! move ends.
//!
//! A finding's subject is the text that names the object. The catalog queries build this text. Its format must not
//! change, because the finding's id is a hash of the subject.

use std::collections::BTreeMap;

use crate::cdc::RESEND_SUFFIX;
use crate::cdc::slots::PREFIX;
use crate::identifiers::tenant_of;
use crate::online::source;

/// The subjects for the objects that a tenant's streams share. A tenant cannot create an object with one of these
/// subjects. It cannot create event triggers at all, and if it creates a publication, the subject ends in "is owned by
/// …".
const OBJECTS: [&str; 7] = [
    "publication reeve_cdc_tables",
    "publication reeve_cdc_inserts",
    "publication reeve_cdc_updates",
    "event trigger reeve_cdc_start",
    "event trigger reeve_cdc_end",
    "event trigger reeve_cdc_rewrite",
    "event trigger reeve_cdc_drop",
];
/// The prefix of the subject for the streams' event trigger function. The rest of the subject is the admin account's
/// name.
const FUNCTIONS: [&str; 2] = [
    "function _reeve_agent.cdc_follow_ddl() runs as ",
    // The function of release 0.2. It is replaced when a stream next starts.
    "function reeve_cdc_follow_ddl() runs as ",
];

/// The database of each stream, by the name of its slot. `None`: the registry has not sent its list of streams yet.
pub struct Registered(pub Option<BTreeMap<String, String>>);

impl Registered {
    /// Merges two lists of streams: one taken before the catalogs were read, and one taken afterwards. This avoids a
    /// finding for a stream that was created or removed in between.
    pub fn or_since(self, later: Registered) -> Registered {
        let both = self.0.zip(later.0);
        Registered(both.map(|(before, after)| before.into_iter().chain(after).collect()))
    }

    /// Whether the subject of a finding is a stream's or a move's slot, in its tenant's database.
    pub fn has_slot(&self, subject: &str) -> bool {
        let slot = subject.strip_prefix("replication slot ");
        let slot = slot.and_then(|rest| rest.split_once(": in database "));
        slot.is_some_and(|(name, database)| match &self.0 {
            _ if is_of_move(name) => tenant_of(database).is_some(),
            Some(streams) => {
                let name = name.strip_suffix(RESEND_SUFFIX).unwrap_or(name);
                streams.get(name).is_some_and(|own| own == database)
            }
            None => name.starts_with(PREFIX),
        })
    }

    /// Whether the subject is an object that a stream or a move of this database needs.
    pub(super) fn has_object(&self, subject: &str, database: &str, account: &str) -> bool {
        if subject.strip_prefix("publication ").is_some_and(source::is_name) {
            return true;
        }
        let has_stream = |streams: &BTreeMap<String, String>| streams.values().any(|own| own == database);
        let is_function = subject.strip_suffix(account).is_some_and(|start| FUNCTIONS.contains(&start));
        (is_function || OBJECTS.contains(&subject)) && self.0.as_ref().is_none_or(has_stream)
    }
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
