//! The types of field that several kinds have.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use reeve_domain::values::Name;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use zeroize::Zeroizing;

use crate::commands::tenant::apply::file;
use crate::{files, session};

/// For `skip_serializing_if`.
pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Validates the name of a region, a store or a similar object, and puts it in lower case.
pub(super) fn normalize_name(field: &str, name: &mut str) -> Result<(), String> {
    name.make_ascii_lowercase();
    Name::parse(name).map(drop).map_err(|why| format!("{field}: {name:?} {why}"))
}

/// Validates PostgreSQL settings of a database, puts their names in lower case, and drops those without a value.
pub(super) fn normalize_database_settings(
    field: &str,
    settings: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, String> {
    let wire = settings.clone().into_iter().filter(|(_, value)| !value.is_empty()).collect();
    reeve_convert::database_settings_from_wire(field, Some(&wire)).map_err(|bad| bad.to_string())
}

/// A reference to a secret. It always serializes as `{stored: true}`, so that no plan or export can show the secret.
/// The default value stands for a secret that the registry has.
#[derive(Clone, Default)]
pub(super) struct Secret {
    reference: Reference,
    value: Option<Zeroizing<String>>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Reference {
    env: Option<String>,
    file: Option<PathBuf>,
    stored: bool,
}

impl Secret {
    pub fn load(&mut self, field: &str, folder: &Path) -> Result<(), String> {
        let value = match (&self.reference.env, &self.reference.file) {
            (Some(name), _) => match std::env::var(name) {
                Ok(value) if !value.trim().is_empty() => value.trim().to_owned(),
                _ => return Err(format!("{field}: the variable {name} is not set, or is empty")),
            },
            (_, Some(path)) => files::read_text(&folder.join(path))
                .map_err(|failure| format!("{field}: {}: {}", failure.what, failure.why))?,
            (None, None) => return Ok(()),
        };
        self.value = Some(Zeroizing::new(value));
        Ok(())
    }

    /// `None` for `{stored: true}`.
    pub fn value(&self) -> Option<&str> {
        self.value.as_ref().map(|value| value.as_str())
    }

    /// The value, for a change that cannot use a stored one.
    pub fn required(&self, field: &str) -> Result<&str, String> {
        self.value().ok_or_else(|| {
            format!("{field}: this change needs the secret; give it as {{env: NAME}} or {{file: PATH}}")
        })
    }
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Secret, D::Error> {
        let is_single = |one: &Reference| {
            u8::from(one.env.is_some()) + u8::from(one.file.is_some()) + u8::from(one.stored) == 1
        };
        // The parser's own error is dropped, because it may quote the value.
        match Reference::deserialize(from).ok().filter(is_single) {
            Some(reference) => Ok(Secret { reference, value: None }),
            None => Err(D::Error::custom(
                "a secret cannot be written in the file; use {env: NAME}, {file: PATH} or {stored: true}",
            )),
        }
    }
}

impl Serialize for Secret {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_map([("stored", true)])
    }
}

impl JsonSchema for Secret {
    fn schema_name() -> Cow<'static, str> {
        "Secret".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "object",
            "properties": {
                "env": { "type": "string", "description": "The environment variable that holds the secret." },
                "file": { "type": "string", "description": "The file that holds the secret." },
                "stored": { "const": true, "description": "Keeps the secret that the registry has." }
            },
            "additionalProperties": false,
            "minProperties": 1,
            "maxProperties": 1
        })
    }
}

/// Text that is written in place, or as `{file: PATH}`. White space at its end does not count.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Text {
    text: String,
    file: Option<PathBuf>,
}

impl Text {
    pub fn new(text: &str) -> Text {
        Text { text: text.replace("\r\n", "\n").trim_end().to_owned(), file: None }
    }

    pub fn load(&mut self, field: &str, folder: &Path) -> Result<(), String> {
        if let Some(path) = self.file.as_ref().map(|path| folder.join(path)) {
            let read = file::read(&path)
                .map_err(|why| format!("{field}: {} cannot be read: {why}", path.display()))?;
            *self = Text::new(&read.text);
        }
        Ok(())
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Text, D::Error> {
        from.deserialize_any(Text::default())
    }
}

impl<'de> Visitor<'de> for Text {
    type Value = Text;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("text, or {file: PATH}")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Text, E> {
        Ok(Text::new(text))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Text, A::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct InFile {
            file: PathBuf,
        }
        let InFile { file } = InFile::deserialize(MapAccessDeserializer::new(map))?;
        Ok(Text { text: String::new(), file: Some(file) })
    }
}

impl Serialize for Text {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&self.text)
    }
}

impl JsonSchema for Text {
    fn schema_name() -> Cow<'static, str> {
        "Text".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": ["string", "object"],
            "properties": { "file": { "type": "string", "description": "The file that holds the text." } },
            "required": ["file"],
            "additionalProperties": false
        })
    }
}

/// A duration, such as `30s`, `12h` or `7d`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, JsonSchema)]
pub(super) struct Time(#[schemars(with = "String")] pub Duration);

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Time, D::Error> {
        session::duration(&String::deserialize(from)?).map(Time).map_err(D::Error::custom)
    }
}

/// Writes the largest unit that loses nothing, so that `24h` matches `1d`.
impl Serialize for Time {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        const UNITS: [(&str, u128); 4] = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)];
        let ms = self.0.as_millis();
        let (unit, size) = match ms {
            0 => ("s", 1),
            _ => UNITS.into_iter().find(|(_, size)| ms.is_multiple_of(*size)).unwrap_or(("ms", 1)),
        };
        out.serialize_str(&format!("{}{unit}", ms / size))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::ToJson;

    #[test]
    fn a_secret_is_read_only_by_reference_and_is_never_shown() {
        for inline in ["hunter2", "[hunter2]", "{hunter2: 1}", "{stored: hunter2}", "{}", "{env: A, file: b}"]
        {
            let error = serde_saphyr::from_str_with_options::<Secret>(
                inline,
                serde_saphyr::options! { with_snippet: false, },
            );
            let error = error.err().unwrap().to_string();
            assert!(error.contains("{env: NAME}") && !error.contains("hunter2"), "{error}");
        }
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("key"), "hunter2\n").unwrap();
        let load = |yaml: &str| {
            let mut secret: Secret = serde_saphyr::from_str(yaml).unwrap();
            secret.load("key", folder.path()).map(|()| secret)
        };
        let secret = load("{file: key}").unwrap();
        assert_eq!(secret.required("key"), Ok("hunter2"));
        assert_eq!(secret.to_json().to_string(), r#"{"stored":true}"#);
        assert_eq!(load("{env: PATH}").unwrap().value(), std::env::var("PATH").ok().as_deref());
        assert!(load("{stored: true}").unwrap().required("key").is_err());
        for missing in ["{file: other}", "{env: REEVE_NO_SUCH_VARIABLE}"] {
            assert!(load(missing).is_err_and(|why| why.starts_with("key: ")), "{missing}");
        }
    }

    #[test]
    fn equal_durations_are_written_alike() {
        for (text, expected) in
            [("24h", "1d"), ("86400s", "1d"), ("1h30m", "90m"), ("1.5s", "1500ms"), ("0d", "0s")]
        {
            assert_eq!(serde_saphyr::from_str::<Time>(text).unwrap().to_json(), expected);
        }
    }
}
