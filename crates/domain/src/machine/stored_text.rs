//! Rewords, for display, messages that are stored in State.
//!
//! Refusals, the details of operations and the subjects of findings are hashed into State, so nodes of two releases
//! must produce the same bytes. Their wording is therefore fixed, and is improved here on the way out. Audit records
//! are shown as stored, because readers verify their hashes.

use crate::machine::frozen_text::ORPHANED;

/// Phrases as stored, and as shown.
const PHRASES: [(&str, &str); 32] = [
    (
        "too old for a database with settings or large objects",
        "too old for database settings, large objects, or a channel's search path, history table or options",
    ),
    ("the closed source was not backed up", "the database on the former group was not backed up"),
    (
        "a deleted tenant can be restored only from a backup",
        "no WAL archive is known to hold this deleted tenant, so it can be restored only from a backup",
    ),
    ("has doors to change", "can have its allowlist changed"),
    ("has room for a", "has capacity for a"),
    ("waits for a person: ", "needs an operator: "),
    (
        "being worked on; only a stuck operation is tried again by a person",
        "busy; only a stuck operation can be retried",
    ),
    ("offboarding cannot be taken back", "a deletion cannot be cancelled"),
    (
        "it is published and in use; it goes on until the former one is retired",
        "the new one is already in use, so the rotation continues until the old one is retired",
    ),
    ("was drawn; ask again", "was generated; retry the request"),
    ("leaked, nobody is waited for", "not waited for, because the credential leaked"),
    ("nobody holds anything before v", "none holds a credential older than v"),
    (
        "it waited for its turn in the copy; say it again if it is still wanted",
        "it was queued in the backup that the registry was restored from; start it again if you still need it",
    ),
    (
        "it ended behind the snapshot, as the records of agents say",
        "it ended after the snapshot was taken, according to the agents' records",
    ),
    ("nothing is left to look after", "a resolved alert needs no acknowledgement"),
    (", which is over within a minute, exists already", " is still open; it resolves within a minute"),
    ("is not known to know version", "has not reported that it supports version"),
    ("needs a tenant that is served", "needs an active tenant that is not fenced"),
    (
        "has had your e-mail address, so this is",
        "shares a current or former e-mail address with you, so this is",
    ),
    ("repeating the request asks for a new one", "repeat the request to ask for a new approval"),
    ("a node must say where it is", "is required for a registry node"),
    (
        "its group is being recovered with it; wait for that",
        "its database is being recovered with its group's server; wait for the recovery",
    ),
    (
        "a copy has the window of its original; change that one",
        "a copy inherits its point-in-time window; set it on the original store",
    ),
    (
        "use --force to let that take its place, with what has been copied so far",
        "use --force to replace the store with that copy, losing whatever is not copied yet",
    ),
    ("the new root issues already", "the new root already issues certificates"),
    ("the new root does not issue;", "the new root is not issuing certificates;"),
    ("was used for another request; take a new one", "was used for another request; use a new id"),
    (
        "it has no kept source: it was not moved, or what the move left has expired",
        "it cannot be moved back: it was never moved, or the data kept from its move has expired",
    ),
    ("the move may only be online", "an online move was required, but only an offline move is possible"),
    ("is not known until the tenant's size is;", "cannot be estimated without the tenant's size;"),
    ("versions, which is the most;", "versions, which is the limit;"),
    (
        "add --take-over, and it gets those that you may see",
        "add --take-over, after which it gets the events that you may see",
    ),
];

/// Returns a stored message in the wording that users see.
pub fn message(stored: &str) -> String {
    let reword = |text: String, (old, new): &(&str, &str)| match text.contains(old) {
        true => text.replace(old, new),
        false => text,
    };
    PHRASES.iter().fold(stored.to_owned(), reword)
}

/// Returns the subject of a finding in the wording that users see.
pub fn finding_subject(stored: &str) -> String {
    match stored.strip_prefix(ORPHANED) {
        Some(object) => format!("orphaned {object}"),
        None => stored.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::refusal::Refusal;

    #[test]
    fn stored_phrases_are_reworded_and_other_text_is_kept() {
        let refusal = Refusal::AlreadyExists("the test al_1, which is over within a minute,".to_owned());
        let cases = [
            (refusal.to_string(), "the test al_1 is still open; it resolves within a minute"),
            (
                "waits for a person: drop_database: 55006".to_owned(),
                "needs an operator: drop_database: 55006",
            ),
            ("column \"nobody's \" does not exist".to_owned(), "column \"nobody's \" does not exist"),
        ];
        for (stored, shown) in cases {
            assert_eq!(message(&stored), shown);
        }
    }

    #[test]
    fn only_the_prefix_of_a_subject_is_reworded() {
        assert_eq!(finding_subject("nobody's role t_1"), "orphaned role t_1");
        assert_eq!(finding_subject("table nobody's notes"), "table nobody's notes");
    }
}
