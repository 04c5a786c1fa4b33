//! Converts an agent's report about the software on its server: collation libraries, extensions and pgBackRest.

use reeve_domain::group::updates::software::Software;

use crate::text::plain;
use reeve_proto::v1::MemberSoftware;
use reeve_proto::v1::member_software::Extension;

const EXTENSIONS_MAX: usize = 200;
const NAME_CHARS_MAX: usize = 64;
const ERROR_CHARS_MAX: usize = 300;

pub(super) fn to_wire(from: &Software) -> MemberSoftware {
    let extension = |(name, version): (&String, &String)| Extension {
        name: name.clone(),
        default_version: version.clone(),
    };
    MemberSoftware {
        libc_collation: from.libc_collation.clone(),
        icu_collation: from.icu_collation.clone(),
        extensions: from.extensions.iter().map(extension).collect(),
        pgbackrest_error: from.pgbackrest_error.clone(),
    }
}

/// Values that are too long are truncated instead of refused, because an error would end the agent's session.
pub(super) fn from_wire(wire: &MemberSoftware) -> Software {
    let cut = |text: &str, chars_max: usize| plain(text).chars().take(chars_max).collect::<String>();
    let extension =
        |one: &Extension| (cut(&one.name, NAME_CHARS_MAX), cut(&one.default_version, NAME_CHARS_MAX));
    Software {
        libc_collation: cut(&wire.libc_collation, NAME_CHARS_MAX),
        icu_collation: cut(&wire.icu_collation, NAME_CHARS_MAX),
        extensions: wire.extensions.iter().take(EXTENSIONS_MAX).map(extension).collect(),
        pgbackrest_error: cut(&wire.pgbackrest_error, ERROR_CHARS_MAX),
    }
}
