//! Consequences: harm that a change would do, which the caller must accept before the change is made.

use std::collections::BTreeSet;
use std::fmt::Display;

/// How many names a description lists.
const NAMES_MAX: usize = 5;

macro_rules! kinds {
    ($($variant:ident: $name:literal, $flag:literal, $meaning:literal;)*) => {
        /// A kind of consequence. A caller accepts kinds by name.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Kind {
            $(#[doc = $meaning] $variant,)*
        }

        impl Kind {
            pub const ALL: &[Kind] = &[$(Kind::$variant),*];

            /// The name in the API.
            pub fn name(self) -> &'static str {
                match self { $(Kind::$variant => $name,)* }
            }

            /// The flag that accepts it on the command line, without the dashes. Kinds may share a flag.
            pub fn flag(self) -> &'static str {
                match self { $(Kind::$variant => $flag,)* }
            }

            /// One sentence for the flag's help and for the manual.
            pub fn meaning(self) -> &'static str {
                match self { $(Kind::$variant => $meaning,)* }
            }
        }
    };
}

kinds! {
    DataLoss: "data_loss", "accept-data-loss", "Rows or values are lost";
    StoredSecret: "stored_secret", "allow-secret", "A secret is stored in a channel, whose readers can see it";
    StopsServices: "stops_services", "stop-services", "A service, script, webhook or change stream that is in use stops working";
    RevokesPeople: "revokes_people", "revoke-people", "Other identities of people lose their access too";
    NoBackup: "no_backup", "no-backup", "A database is dropped without a final backup";
    BackupLoss: "backup_loss", "accept-backup-loss", "Backups, replaced databases or restorable times are deleted";
    AuditLoss: "audit_loss", "accept-audit-loss", "Stored audit records are deleted";
    LastBackup: "last_backup", "force", "A backup is deleted that may be a tenant's last usable one";
    StoreInUse: "store_in_use", "force", "Reeve stops using a store that holds backups, WAL or audit records";
    CopiesRemain: "copies_remain", "keep-copies", "Copies keep the rows of an erased tenant";
    RowsRemain: "rows_remain", "keep-copies", "An erased tenant's rows stay in a place that Reeve cannot erase with it";
    ClaimsRemoved: "claims_removed", "remove-claims", "Domains, headers or subjects no longer select their tenant";
    ObjectsRemoved: "objects_removed", "prune", "Policies, webhooks, streams, receivers or allowed hosts that the files lack are removed";
    WiderAccess: "wider_access", "allow-wider-access", "More data may leave the fleet, or a limit on who may connect or where data is kept is loosened";
    AuditLeavesRegion: "audit_leaves_region", "allow-other-region", "PostgreSQL's audit records are stored outside their region";
    NoPitr: "no_pitr", "allow-no-pitr", "A tenant loses point-in-time recovery";
    OlderSchema: "older_schema", "keep-version", "A tenant gets an older schema version than its services may need";
    ReusedIds: "reused_ids", "allow-reused-ids", "A sequence issues ids again that the replaced database has issued";
    MajorUpgrade: "major_upgrade", "allow-major-upgrade", "A tenant gets a newer major version of PostgreSQL";
    UnknownTimeZone: "unknown_time_zone", "allow-unknown-time-zone", "New rows may be dated in another time zone than the imported ones";
    UnloggedRows: "unlogged_rows", "discard-unlogged-rows", "The rows of unlogged tables are lost";
    SlotLoss: "slot_loss", "drop-slots", "A logical replication slot is dropped, and its consumer must start again";
    SameDisk: "same_disk", "allow-same-disk", "Backups are kept on the same disk as the data";
    UnusableStore: "unusable_store", "allow-unusable-store", "A node or an external agent cannot write backups or audit records to a store";
    Offline: "offline", "offline", "A tenant cannot write while it is moved";
    OldLoginInUse: "old_login_in_use", "force", "An adopted database refuses an old login that may still be in use";
    OtherSettings: "other_settings", "allow-other-settings", "A tenant loses its locale, its time zone or another setting";
    QuotaReached: "quota_reached", "force", "A tenant gets a quota that its database has already reached";
    QuorumAtRisk: "quorum_at_risk", "force", "The registry may lose its quorum, and stop accepting writes";
    Lockout: "lockout", "force", "Identities with outdated certificates or roots lose access";
    Unencrypted: "unencrypted", "force", "Data stays on members that do not meet a new requirement of encryption";
    PlainText: "plain_text", "allow-plain-text", "Tenants' rows, or alerts and secrets, cross the network without TLS";
    CurrentUser: "current_user", "allow-current-user", "A policy, function or view decides by the login's generated name";
    SharedValues: "shared_values", "allow-shared-values", "All new tenants get the same values that a migration has generated at random";
    OldUrls: "old_urls", "accept-old-urls", "Clients that connect by a server's own address do not follow a failover";
    ServerCertificate: "server_certificate", "replace-certificate", "Clients that verify the server's former certificate are refused";
}

impl Kind {
    pub fn from_name(name: &str) -> Option<Kind> {
        Kind::ALL.iter().copied().find(|kind| kind.name().eq_ignore_ascii_case(name))
    }

    /// Whether rows, backups or audit records are lost, or can no longer be restored. Policies count a call that has
    /// such a consequence as `destroy`.
    pub fn loses_data(self) -> bool {
        use Kind::*;
        match self {
            DataLoss | NoBackup | BackupLoss | AuditLoss | LastBackup | StoreInUse | NoPitr
            | UnloggedRows => true,
            StoredSecret | StopsServices | RevokesPeople | CopiesRemain | RowsRemain | ClaimsRemoved
            | AuditLeavesRegion | OlderSchema | ReusedIds | MajorUpgrade | UnknownTimeZone | SlotLoss
            | SameDisk | UnusableStore | Offline | OldLoginInUse | OtherSettings | QuotaReached
            | QuorumAtRisk | Lockout | Unencrypted | PlainText | CurrentUser | SharedValues
            | ObjectsRemoved | WiderAccess | OldUrls | ServerCertificate => false,
        }
    }

    pub fn because(self, description: impl Into<String>) -> Consequence {
        Consequence { kind: self, description: description.into(), is_advisory: false }
    }

    /// Harm that only a later step can find. A dry run lists it, but the call needs no acceptance.
    pub fn perhaps(self, description: impl Into<String>) -> Consequence {
        Consequence { is_advisory: true, ..self.because(description) }
    }
}

/// One consequence of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consequence {
    pub kind: Kind,
    /// What would happen, with names and counts. It holds no tenant data, and names no flag.
    pub description: String,
    /// See [`Kind::perhaps`].
    pub is_advisory: bool,
}

/// The kinds that a caller accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Accepted(BTreeSet<Kind>);

impl Accepted {
    /// Reads names that are separated by commas. An unknown name accepts nothing: it may belong to a later release.
    pub fn parse(names: &str) -> Accepted {
        names.split(',').filter_map(|name| Kind::from_name(name.trim())).collect()
    }

    pub fn contains(&self, kind: Kind) -> bool {
        self.0.contains(&kind)
    }

    pub fn insert(&mut self, kind: Kind) {
        self.0.insert(kind);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The flags that accept these kinds, with their dashes.
    pub fn flags(&self) -> Vec<String> {
        let flags: BTreeSet<&str> = self.0.iter().map(|kind| kind.flag()).collect();
        flags.into_iter().map(|flag| format!("--{flag}")).collect()
    }
}

impl FromIterator<Kind> for Accepted {
    fn from_iter<I: IntoIterator<Item = Kind>>(kinds: I) -> Accepted {
        Accepted(kinds.into_iter().collect())
    }
}

/// The form that [`Accepted::parse`] reads.
impl Display for Accepted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0.iter().map(|kind| kind.name()).collect::<Vec<_>>().join(","))
    }
}

/// Lists the first few names for a description, and counts the rest: `a, b, c, d, e and 12 more`.
pub fn some_names(names: impl IntoIterator<Item = impl Display>) -> String {
    let mut names = names.into_iter();
    let first: Vec<String> = names.by_ref().take(NAMES_MAX).map(|name| name.to_string()).collect();
    match names.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_are_read_back() {
        let all: Accepted = Kind::ALL.iter().copied().collect();
        assert_eq!(Accepted::parse(&all.to_string()), all);
    }

    #[test]
    fn case_and_spaces_are_ignored_and_an_unknown_name_accepts_nothing() {
        assert_eq!(Accepted::parse(" No_Backup , all,*,data_loss").to_string(), "data_loss,no_backup");
    }

    #[test]
    fn a_long_list_of_names_is_counted() {
        assert_eq!(some_names(1..=5), "1, 2, 3, 4, 5");
        assert_eq!(some_names(1..=7), "1, 2, 3, 4, 5 and 2 more");
    }
}
