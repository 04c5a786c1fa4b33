//! Options and argument parsers that several commands share.

pub(crate) mod accept;
pub(crate) mod claim;
pub(crate) mod confirm;
pub(crate) mod differences;
pub(crate) mod dry_run;
pub(crate) mod flags;
pub(crate) mod guesses;
pub(crate) mod locks;
pub(crate) mod moving;
pub(crate) mod question;
pub(crate) mod reason;
pub(crate) mod scheduling;
pub(crate) mod sink;
pub(crate) mod size;
pub(crate) mod timestamp;
