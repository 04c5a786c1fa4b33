//! The types of a tenant's fields.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use reeve_client::v1;
use reeve_convert::CONNECTIONS_DEFAULT;
use reeve_domain::tenant::Setting;
use reeve_domain::values::{Claim, WordError};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use crate::args::{claim, size};
use crate::commands::apply::values::is_default;
use crate::commands::tenant::set::setting;

/// Where the tenant's data may be. A change does not move the tenant.
#[derive(Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RegionPolicy {
    /// A new tenant is placed in this region.
    pub home: String,
    /// Other regions that may hold its data or backups.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allowed: BTreeSet<String>,
}

#[derive(Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SchemaPolicy {
    /// The channel whose migrations the tenant gets.
    pub channel: String,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Claim")]
pub(super) struct ListedClaim {
    kind: ClaimKind,
    /// A domain, a header as "NAME: VALUE", or a token's subject as "ISSUER|SUBJECT".
    pub key: String,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum ClaimKind {
    Domain,
    Slug,
    Header,
    Subject,
}

impl ListedClaim {
    pub fn of(claim: &Claim) -> ListedClaim {
        let kind = match claim {
            Claim::Domain(_) => ClaimKind::Domain,
            Claim::Slug(_) => ClaimKind::Slug,
            Claim::Header(_) => ClaimKind::Header,
            Claim::Subject(_) => ClaimKind::Subject,
        };
        ListedClaim { kind, key: claim.key() }
    }

    pub fn parse(&self) -> Result<Claim, WordError> {
        let kind = match self.kind {
            ClaimKind::Domain => v1::claim::Kind::Domain,
            ClaimKind::Slug => v1::claim::Kind::Slug,
            ClaimKind::Header => v1::claim::Kind::Header,
            ClaimKind::Subject => v1::claim::Kind::Subject,
        };
        claim::parse(kind, self.key.trim())
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum Class {
    #[default]
    Shared,
    Dedicated,
}

impl Class {
    pub fn wire(self) -> v1::tenant::Class {
        match self {
            Class::Shared => v1::tenant::Class::Shared,
            Class::Dedicated => v1::tenant::Class::Dedicated,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Limits {
    /// The total connection limit of the tenant's roles, from 1 to 1000.
    pub connections: u32,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { connections: CONNECTIONS_DEFAULT }
    }
}

/// How large the database may become. An alert is raised at 80 % of it.
#[derive(Clone, Copy, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Quota {
    pub size_bytes: Size,
    /// Refuses inserts and updates once the quota is reached.
    #[serde(default, skip_serializing_if = "is_default")]
    pub block_growth: bool,
}

/// Helm writes a large whole number as a float, such as `1e+07`.
fn whole_number(value: &Value) -> Option<i64> {
    value
        .as_i64()
        .or_else(|| value.as_f64().filter(|number| number.fract() == 0.0).map(|number| number as i64))
}

#[derive(Clone, Copy)]
pub(super) struct Size(pub u64);

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Size, D::Error> {
        let bytes = match Value::deserialize(from)? {
            Value::String(text) => size::with_unit(&text).ok(),
            other => whole_number(&other).and_then(|number| u64::try_from(number).ok()),
        };
        bytes
            .map(Size)
            .ok_or_else(|| D::Error::custom("a size is a number of bytes, or has a unit as in 20GB"))
    }
}

impl Serialize for Size {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match [("GB", 1_u64 << 30), ("MB", 1 << 20)]
            .into_iter()
            .find(|(_, size)| self.0.is_multiple_of(*size))
        {
            Some((unit, size)) => out.serialize_str(&format!("{}{unit}", self.0 / size)),
            None => out.serialize_u64(self.0),
        }
    }
}

impl JsonSchema for Size {
    fn schema_name() -> Cow<'static, str> {
        "Size".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": ["integer", "string"],
            "description": "A number of bytes, or a size such as 20GB. Units are multiples of 1024."
        })
    }
}

#[derive(Clone, PartialEq)]
pub(super) struct SettingValue(pub Setting);

impl SettingValue {
    fn parse(value: Value) -> Result<SettingValue, String> {
        const FORMS: &str =
            "a setting is true, false, a whole number or text; put quotes around it to make it text";
        let value = match value {
            Value::Bool(value) => Setting::Bool(value),
            Value::String(text) => Setting::Text(text),
            other => Setting::Int(whole_number(&other).ok_or(FORMS)?),
        };
        setting::exact(value).map(SettingValue)
    }
}

/// Reads the whole map, so that an error can name its key.
pub(super) fn settings<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<String, SettingValue>, D::Error> {
    let parse = |(name, value): (String, Value)| match SettingValue::parse(value) {
        Ok(value) => Ok((name, value)),
        Err(why) => Err(D::Error::custom(format!("settings.{name}: {why}"))),
    };
    BTreeMap::<String, Value>::deserialize(from)?.into_iter().map(parse).collect()
}

impl Serialize for SettingValue {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        setting::json(&self.0).serialize(out)
    }
}

impl JsonSchema for SettingValue {
    fn schema_name() -> Cow<'static, str> {
        "SettingValue".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": ["boolean", "integer", "string"] })
    }
}
