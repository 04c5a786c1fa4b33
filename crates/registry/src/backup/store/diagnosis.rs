//! Tells the operator why a backup failed and what to do about it.

use std::fmt;

use reeve_storage::store::{Reason, StoreError};

/// Why a backup could not be written or read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    pub cause: Cause,
    pub what: String,
}

/// The kind of a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Store(Reason),
    /// The backup took longer than `backup.deadline_ms`.
    Deadline,
    /// The registry could not produce the backup.
    Registry,
}

impl Diagnosis {
    pub fn new(cause: Cause, what: String) -> Diagnosis {
        Diagnosis { cause, what }
    }
}

impl From<StoreError> for Diagnosis {
    fn from(error: StoreError) -> Diagnosis {
        Diagnosis::new(Cause::Store(error.reason), error.what)
    }
}

impl fmt::Display for Diagnosis {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{}: {}", self.cause.label(), self.what)
    }
}

impl Cause {
    /// The `reason` label of `reeve_registry_backup_failing`.
    pub fn label(self) -> &'static str {
        match self {
            Cause::Store(reason) => reason.label(),
            Cause::Deadline => "late",
            Cause::Registry => "registry",
        }
    }

    /// What to do about it.
    pub fn fix(self) -> &'static str {
        match self {
            Cause::Store(reason) => fix_for_store(reason),
            Cause::Deadline => "look at the store and the network to it, or raise backup.deadline_ms",
            Cause::Registry => {
                "it heals by itself once a leader is found and the archive is whole; else see the node's log"
            }
        }
    }
}

fn fix_for_store(reason: Reason) -> &'static str {
    match reason {
        Reason::Unreachable => {
            "is backup.s3.endpoint right, its server up, and the way to it open from this node?"
        }
        Reason::Untrusted => {
            "name the CA of the endpoint's certificate in backup.s3.ca_file; is it the right endpoint?"
        }
        Reason::Stalled | Reason::Cut => {
            "look at the store and the network to it; on a slow line raise backup.s3.patience_ms"
        }
        Reason::NoBucket => "make the bucket, or name another one in backup.url",
        Reason::WrongKey => {
            "put the right keys in backup.s3.access_key_file and secret_key_file (or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY)"
        }
        Reason::WrongRegion => "set backup.s3.region to the bucket's",
        Reason::Denied => "let this key list, read, write and delete below the prefix",
        Reason::ClockSkew => "set this machine's clock (NTP)",
        Reason::Busy => "look at the store; the next look tries again",
        Reason::Full => "make room in the store, or raise its quota",
        Reason::Credentials => {
            "give backup.s3.access_key_file and secret_key_file, mode 0600, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; with backup.s3.instance_role, attach a role to the instance"
        }
        Reason::Settings => "put the [backup] settings right, and start the node again",
        Reason::Folder => "mount the folder, make room in it, and give it to the node's user",
        Reason::Damaged => {
            "look at the store's disks and at this node's memory and archive; the next look writes another one"
        }
        Reason::Missing => "find out who deletes below the prefix; the next backup is whole again",
        Reason::Other => "see the node's log",
    }
}
