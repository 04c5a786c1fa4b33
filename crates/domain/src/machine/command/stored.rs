//! Reads and writes a command in its stored form.
//!
//! Released logs have both the backup commands and the relocation commands under the tag `Backup`. The name inside that
//! tag decides which of the two a command is. Everything else is left to the code that serde derives: with
//! `remote = "Self"`, that code becomes the inherent functions `Command::serialize` and `Command::deserialize`.

use std::fmt;

use serde::de::value::{EnumAccessDeserializer, StringDeserializer};
use serde::de::{DeserializeSeed, EnumAccess, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Command;
use crate::{backup, relocation};

/// The tag of `Command::Backup` and of `Command::Relocation`.
pub(crate) const SHARED_TAG: &str = "Backup";

impl Serialize for Command {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        Command::serialize(self, to)
    }
}

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Command, D::Error> {
        from.deserialize_enum("Command", &[], AnyCommand)
    }
}

struct AnyCommand;

impl<'de> Visitor<'de> for AnyCommand {
    type Value = Command;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a command")
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<Command, A::Error> {
        let (name, content) = access.variant::<String>()?;
        match name == SHARED_TAG {
            true => content.newtype_variant_seed(BackupOrRelocation),
            false => Command::deserialize(EnumAccessDeserializer::new(Variant { name, content })),
        }
    }
}

struct BackupOrRelocation;

impl<'de> DeserializeSeed<'de> for BackupOrRelocation {
    type Value = Command;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Command, D::Error> {
        from.deserialize_enum("Command", &[], self)
    }
}

impl<'de> Visitor<'de> for BackupOrRelocation {
    type Value = Command;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a backup command or a relocation command")
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<Command, A::Error> {
        let (name, content) = access.variant::<String>()?;
        let is_relocation = relocation::Command::NAMES.contains(&name.as_str());
        let from = EnumAccessDeserializer::new(Variant { name, content });
        match is_relocation {
            true => relocation::Command::deserialize(from).map(Command::Relocation),
            false => backup::Command::deserialize(from).map(Command::Backup),
        }
    }
}

/// A variant whose name has been read already. It offers that name again to the derived code.
struct Variant<C> {
    name: String,
    content: C,
}

impl<'de, C: VariantAccess<'de>> EnumAccess<'de> for Variant<C> {
    type Error = C::Error;
    type Variant = C;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, C), C::Error> {
        Ok((seed.deserialize(StringDeserializer::<C::Error>::new(self.name))?, self.content))
    }
}
