//! Text that serves as a code, because released versions store it or send it to each other in place of a field.
//!
//! Writers and readers both use these constants. Never change a value, because stored data and programs of other
//! releases still use it. The text around a constant may be reworded. If new code must tell two cases apart, add a
//! field instead of a constant here.

// Lines of a step's proof.

/// The start of a line that the user must see, although the step has succeeded.
pub const WARNING: &str = "warning: ";
/// The start of a line about a skipped check. It also starts the reason why a rebalance has no figures for a group.
pub const NOT_CHECKED: &str = "not checked: ";
/// The start of a line about a difference that a restore was allowed to accept.
pub const ACCEPTED: &str = "accepted: ";
/// The start of a scan's line if the tenant could not connect, so that its escape attempts were not run.
pub const ESCAPES_NOT_CHECKED: &str = "not checked: escapes from its database";
/// A scan's line if the tenant was adopted and is not sealed. Such a scan does not pass.
pub const NOT_SEALED: &str = "F16: the tenant is not sealed, so its old logins can connect";
/// Shows that a leak cut short a rotation's wait for clients. Before release 0.4, nothing else records that.
pub const LEAKED_ROTATION: &str = "clients: leaked, nobody is waited for";

// Subjects of findings. A finding's id is a hash of its subject.

/// The start of the subject of a role or a database that belongs to no known tenant.
pub const ORPHANED: &str = "nobody's ";
/// The start of the subject of such a database. The database's name follows.
pub const ORPHANED_DATABASE: &str = "nobody's database ";
/// The start of the detail of a finding about such a database. The slug that the database had follows.
pub const FORMER_SLUG: &str = "was ";
/// The start of the subject of a replication slot. The slot's name follows.
pub const SLOT: &str = "replication slot ";
/// Separates the name of a logical slot from the name of its database.
pub const IN_DATABASE: &str = ": in database ";
/// The start of the subject of a publication.
pub const PUBLICATION: &str = "publication ";
/// The start of the subject of an event trigger.
pub const EVENT_TRIGGER: &str = "event trigger ";
/// The start of the subject of a `SECURITY DEFINER` function.
pub const FUNCTION: &str = "function ";
/// Separates the signature of a `SECURITY DEFINER` function from the name of its owner.
pub const RUNS_AS: &str = " runs as ";
/// The start of the subject that stands for the findings of a rule that did not fit into a report.
pub const MORE_FINDINGS: &str = "and more of them";

// Files.

/// In a backup's manifest, the start of the name of the definition that holds a child table's column order.
pub const COLUMN_ORDER: &str = "column order of ";
/// Marks a line to review in the masking rules that an agent drafts. The CLI counts these lines.
pub const TO_REVIEW: &str = "; REVIEW: ";

// Commands and reports.

/// The start of the reason of a replication command that was allowed only because its caller accepted a loss of data.
pub const ACCEPTING_DATA_LOSS: &str = "accepting data loss";
/// The end of a node's report of a key file that must not be removed yet.
pub const STILL_NEEDED: &str =
    "the node cannot start without it, so keep it until you have changed the provider";
/// Follows a relation's name in a report of damage that can be found without `amcheck`.
pub const DAMAGED_PAGES: &str = "has damaged or missing pages";
/// The report of damage that PostgreSQL found while it served a query.
pub const FAILED_READ: &str = "PostgreSQL has read a page with a wrong checksum";

/// Part of every error with which an agent declines to signal a session. After an error without this text, the agent
/// may have sent the signal.
pub fn session(pid: u32) -> String {
    format!("session {pid}")
}

// Errors that share their reason with others. The CLI chooses its advice by these parts.

/// The end of the refusal of an approver.
pub const ASK_ANOTHER_PERSON: &str = "; ask another person";
/// Part of the refusal of a command that needs a standby.
pub const HAS_NO_STANDBY: &str = "has no standby";
/// The start of the error of a store's test that failed only for WAL.
pub const CANNOT_ARCHIVE_WAL: &str = "cannot archive WAL";
/// Part of the refusal of a workload's OIDC token.
pub const OIDC: &str = "OIDC";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_text_is_what_release_0_3_writes() {
        for (text, released) in [
            (WARNING, "warning: "),
            (NOT_CHECKED, "not checked: "),
            (ACCEPTED, "accepted: "),
            (ESCAPES_NOT_CHECKED, "not checked: escapes from its database"),
            (NOT_SEALED, "F16: the tenant is not sealed, so its old logins can connect"),
            (LEAKED_ROTATION, "clients: leaked, nobody is waited for"),
            (ORPHANED, "nobody's "),
            (ORPHANED_DATABASE, "nobody's database "),
            (FORMER_SLUG, "was "),
            (SLOT, "replication slot "),
            (IN_DATABASE, ": in database "),
            (PUBLICATION, "publication "),
            (EVENT_TRIGGER, "event trigger "),
            (FUNCTION, "function "),
            (RUNS_AS, " runs as "),
            (MORE_FINDINGS, "and more of them"),
            (COLUMN_ORDER, "column order of "),
            (TO_REVIEW, "; REVIEW: "),
            (ACCEPTING_DATA_LOSS, "accepting data loss"),
            (
                STILL_NEEDED,
                "the node cannot start without it, so keep it until you have changed the provider",
            ),
            (DAMAGED_PAGES, "has damaged or missing pages"),
            (FAILED_READ, "PostgreSQL has read a page with a wrong checksum"),
            (session(7).as_str(), "session 7"),
            (ASK_ANOTHER_PERSON, "; ask another person"),
            (HAS_NO_STANDBY, "has no standby"),
            (CANNOT_ARCHIVE_WAL, "cannot archive WAL"),
            (OIDC, "OIDC"),
        ] {
            assert_eq!(text, released);
        }
    }
}
