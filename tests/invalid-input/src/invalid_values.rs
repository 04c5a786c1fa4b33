//! Generates invalid and boundary values for each kind of field.

use anyhow::{Context, Result};
use prost_reflect::{DynamicMessage, FieldDescriptor, MapKey, ReflectMessage, Value};
use reeve_proto::error::Reason;

/// The kind of a field. It determines which values are valid, and which error an invalid value gets.
#[derive(Clone)]
pub enum FieldKind {
    /// A string. The function returns whether a value is valid. An invalid value gets `BAD_FIELD`.
    Text(fn(&str) -> bool),
    /// Like `Text`, but an invalid value gets the given reason.
    Word(fn(&str) -> bool, Reason),
    /// An integer. The function returns whether a value is valid. An invalid value gets `BAD_FIELD`.
    Number(fn(u64) -> bool),
    /// Like `Number`, but an invalid value gets the given reason.
    Count(fn(u64) -> bool, Reason),
    /// A SHA-256 hash, or empty.
    Sha256,
    /// A field in which every value is valid.
    Flag,
    /// An enum. The `bool` is true if the enum's zero value is valid.
    Enum(bool),
    /// A duration or a timestamp. The function takes the seconds and nanoseconds, and returns whether they are valid.
    Length(fn(i64, i32) -> bool),
    /// A list, and its maximum length.
    Many(usize),
    Labels,
    Settings,
    /// A nested message. With `None`, the message is optional. With `Some(name)`, the message is required, and leaving
    /// it out must give an error about the field `name`.
    Part(Option<&'static str>),
    /// A field that the registry does not read when it handles the sample request. No cases are generated for the
    /// field.
    Unread,
    /// Like the wrapped kind, but the tests send only invalid values. Use this where a valid value could change the
    /// fleet, or give a different outcome than the sample request.
    OnlyBad(&'static FieldKind),
}

/// The expected result of sending a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expect {
    /// `BAD_FIELD`, naming this field.
    Field(String),
    /// `UNKNOWN_FIELD`, naming this field.
    Unknown(String),
    Reason(Reason),
    /// The value is valid, so the call has the same outcome as the unchanged sample request.
    Legal,
}

/// One test case: the sample request with one field changed.
pub struct FieldCase {
    pub name: String,
    pub message: DynamicMessage,
    pub expect: Expect,
    /// Whether the server waits until the call's deadline before it responds. Such a call gets a short deadline.
    pub is_slow: bool,
}

/// Hostile and unusual texts, each with a name. Some are valid in some fields.
pub fn texts() -> Vec<(&'static str, String)> {
    vec![
        ("empty", String::new()),
        ("long", "x".repeat(300)),
        ("huge", "x".repeat(60_000)),
        ("nul", "a\0b".to_owned()),
        ("two lines", "a\r\nX-Tenant: b".to_owned()),
        ("escape", "a\u{1b}[31mb".to_owned()),
        ("right to left", "a\u{202e}b".to_owned()),
        ("zero width", "a\u{200b}b".to_owned()),
        ("path", "../../etc/passwd".to_owned()),
        ("quotes", "a'; DROP TABLE tenants; --".to_owned()),
        ("double quotes", "\"a\" OR \"\"=\"\"".to_owned()),
        ("spaces", " a ".to_owned()),
        ("upper", "ABC".to_owned()),
        ("format", "%s%n{}${x}`id`".to_owned()),
        ("non-ASCII letters", "Chợ Rẫy 患者".to_owned()),
        ("longer in lower case", "İ".repeat(40)),
    ]
}

/// All cases for one field.
pub fn rows(base: &DynamicMessage, path: &str, kind: &FieldKind) -> Result<Vec<FieldCase>> {
    let put = |what: &str,
               expect: Expect,
               change: &dyn Fn(&mut DynamicMessage) -> Result<()>|
     -> Result<FieldCase> {
        let mut message = base.clone();
        change(&mut message).with_context(|| format!("{path}: {what}"))?;
        Ok(FieldCase { name: format!("{path}: {what}"), message, expect, is_slow: false })
    };
    let named = || Expect::Field(path.replace("[]", "[0]"));
    let expectation = |legal: bool, otherwise: Expect| match legal {
        true => Expect::Legal,
        false => otherwise,
    };
    let set = |value: Value| move |message: &mut DynamicMessage| set(message, path, value.clone());
    let mut rows = Vec::new();
    match kind {
        FieldKind::Text(_) | FieldKind::Word(..) => {
            let (is_legal, otherwise) = match kind {
                FieldKind::Word(is_legal, reason) => (is_legal, Expect::Reason(*reason)),
                FieldKind::Text(is_legal) => (is_legal, named()),
                _ => unreachable!("the outer arm matches only texts"),
            };
            for (what, text) in texts() {
                let expect = expectation(is_legal(&text), otherwise.clone());
                rows.push(put(what, expect, &set(Value::String(text)))?);
            }
        }
        FieldKind::Number(_) | FieldKind::Count(..) => {
            let (is_legal, otherwise) = match kind {
                FieldKind::Count(is_legal, reason) => (is_legal, Expect::Reason(*reason)),
                FieldKind::Number(is_legal) => (is_legal, named()),
                _ => unreachable!("the outer arm matches only numbers"),
            };
            let is_small = matches!(leaf(base, path)?.kind(), prost_reflect::Kind::Uint32);
            // A request for a future revision is slow, because the server waits for that revision until the deadline.
            let is_slow = otherwise == Expect::Reason(Reason::NotCaughtUp);
            for number in [0, 1, u64::from(u32::MAX), u64::MAX] {
                if (is_small && number == u64::MAX) || (is_slow && number == u64::from(u32::MAX)) {
                    continue;
                }
                let value = match is_small {
                    true => Value::U32(number as u32),
                    false => Value::U64(number),
                };
                let mut row =
                    put(&number.to_string(), expectation(is_legal(number), otherwise.clone()), &set(value))?;
                row.is_slow = is_slow;
                rows.push(row);
            }
        }
        FieldKind::Sha256 => {
            for length in [0, 1, 31, 32, 33, 64, 60_000] {
                let (expect, bytes) = (expectation(matches!(length, 0 | 32), named()), vec![0xff; length]);
                rows.push(put(&format!("{length} bytes"), expect, &set(Value::Bytes(bytes.into())))?);
            }
        }
        FieldKind::Enum(zero) => {
            for number in [0, 99, -1, i32::MIN] {
                let expect = expectation(number == 0 && *zero, named());
                rows.push(put(&number.to_string(), expect, &set(Value::EnumNumber(number)))?);
            }
        }
        FieldKind::Length(is_legal) => {
            for (seconds, nanos) in [
                (0, 0),
                (0, 1),
                (-1, 0),
                (0, -1),
                (1, -1),
                (0, 2_000_000_000),
                (i64::MAX, 999_999_999),
                (i64::MIN, 0),
            ] {
                let expect = expectation(is_legal(seconds, nanos), named());
                let length = length(base, path, seconds, nanos)?;
                let what = format!("{seconds} s {nanos} ns");
                rows.push(put(&what, expect, &set(length))?);
            }
        }
        FieldKind::Many(most) => {
            let expect = named();
            rows.push(put("one too many", expect, &|message| repeat(message, path, most + 1))?);
        }
        FieldKind::Labels => {
            for (what, key, value, count) in [
                ("key empty", String::new(), "v".to_owned(), 1),
                ("key too long", "k".repeat(64), "v".to_owned(), 1),
                ("key with a control character", "a\nb".to_owned(), "v".to_owned(), 1),
                ("value too long", "k".to_owned(), "v".repeat(256), 1),
                ("value with NUL", "k".to_owned(), "a\0b".to_owned(), 1),
                ("too many", "k".to_owned(), "v".to_owned(), 65),
            ] {
                let labels = (0..count).map(|i| {
                    let key = match count {
                        1 => key.clone(),
                        _ => format!("{key}{i}"),
                    };
                    (MapKey::String(key), Value::String(value.clone()))
                });
                let labels = Value::Map(labels.collect());
                let path = path.trim_end_matches("{}");
                let change = |message: &mut DynamicMessage| self::set(message, path, labels.clone());
                rows.push(put(what, Expect::Field(path.to_owned()), &change)?);
            }
        }
        FieldKind::Settings => {
            for (what, json, named) in settings() {
                let field = leaf(base, path)?;
                let prost_reflect::Kind::Message(kind) = field.kind() else {
                    anyhow::bail!("{path} is not a message");
                };
                let value = Value::Message(DynamicMessage::deserialize(kind, json)?);
                let expect = Expect::Field(format!("{path}{named}"));
                rows.push(put(what, expect, &set(value))?);
            }
        }
        FieldKind::Part(required) => {
            let expect = match required {
                Some(field) => Expect::Field((*field).to_owned()),
                None => Expect::Legal,
            };
            rows.push(put("left out", expect, &|message| clear(message, path))?);
        }
        FieldKind::OnlyBad(kind) => {
            rows = self::rows(base, path, kind)?;
            rows.retain(|row| row.expect != Expect::Legal);
        }
        FieldKind::Flag | FieldKind::Unread => {}
    }
    Ok(rows)
}

fn settings() -> Vec<(&'static str, serde_json::Value, &'static str)> {
    let many: serde_json::Map<_, _> = (0..65).map(|i| (format!("k{i}"), i.into())).collect();
    vec![
        ("a fraction", serde_json::json!({"beds": 0.5}), ".beds"),
        ("a number too large for an integer", serde_json::json!({"beds": 1e300}), ".beds"),
        ("null", serde_json::json!({"beds": null}), ".beds"),
        ("a list", serde_json::json!({"beds": [1]}), ".beds"),
        ("an object", serde_json::json!({"beds": {"a": 1}}), ".beds"),
        ("a text too long", serde_json::json!({"beds": "x".repeat(1025)}), ".beds"),
        ("a text with NUL", serde_json::json!({"beds": "a\u{0}b"}), ".beds"),
        ("a key that is empty", serde_json::json!({"": 1}), ""),
        ("a key too long", serde_json::json!({"k".repeat(64): 1}), ""),
        ("a key with a control character", serde_json::json!({"a\nb": 1}), ""),
        ("too many", many.into(), ""),
    ]
}

fn length(base: &DynamicMessage, path: &str, seconds: i64, nanos: i32) -> Result<Value> {
    let prost_reflect::Kind::Message(kind) = leaf(base, path)?.kind() else {
        anyhow::bail!("{path} is not a duration or a timestamp");
    };
    let mut length = DynamicMessage::new(kind);
    length.set_field_by_name("seconds", Value::I64(seconds));
    length.set_field_by_name("nanos", Value::I32(nanos));
    Ok(Value::Message(length))
}

/// Sets the field at a path. If the path goes through an empty list, this adds an item.
fn set(message: &mut DynamicMessage, path: &str, value: Value) -> Result<()> {
    let (parent, last) = parent(message, path)?;
    let field = field(parent, last.trim_end_matches("[]"))?;
    match last.ends_with("[]") {
        true => match parent.get_field_mut(&field).as_list_mut() {
            Some(list) if !list.is_empty() => list[0] = value,
            Some(list) => list.push(value),
            None => anyhow::bail!("{path} is not a list"),
        },
        false => parent.set_field(&field, value),
    }
    Ok(())
}

fn clear(message: &mut DynamicMessage, path: &str) -> Result<()> {
    let (parent, last) = parent(message, path)?;
    let field = field(parent, last)?;
    parent.clear_field(&field);
    Ok(())
}

fn repeat(message: &mut DynamicMessage, path: &str, count: usize) -> Result<()> {
    let (parent, last) = parent(message, path)?;
    let field = field(parent, last)?;
    let known = parent.get_field(&field).as_list().and_then(|list| list.first().cloned());
    let first = match (known, field.kind()) {
        (Some(first), _) => first,
        (None, prost_reflect::Kind::Message(kind)) => Value::Message(DynamicMessage::new(kind)),
        (None, prost_reflect::Kind::Enum(_)) => Value::EnumNumber(1),
        (None, _) => anyhow::bail!("{path} has no item to repeat; add one to the sample"),
    };
    parent.set_field(&field, Value::List(vec![first; count]));
    Ok(())
}

/// Returns the message that holds the path's last field, and that field's name. Creates the missing messages.
fn parent<'a>(mut at: &'a mut DynamicMessage, path: &'a str) -> Result<(&'a mut DynamicMessage, &'a str)> {
    let (before, last) = path.rsplit_once('.').unwrap_or(("", path));
    for part in before.split('.').filter(|part| !part.is_empty()) {
        let is_list = part.ends_with("[]");
        let field = field(at, part.trim_end_matches("[]"))?;
        let value = at.get_field_mut(&field);
        let inner = match is_list {
            true => {
                let list = value.as_list_mut().context("no list")?;
                if list.is_empty() {
                    let prost_reflect::Kind::Message(kind) = field.kind() else {
                        anyhow::bail!("{part} holds no messages");
                    };
                    list.push(Value::Message(DynamicMessage::new(kind)));
                }
                &mut list[0]
            }
            false => value,
        };
        at = inner.as_message_mut().with_context(|| format!("{part} is not a message"))?;
    }
    Ok((at, last))
}

fn leaf(base: &DynamicMessage, path: &str) -> Result<FieldDescriptor> {
    let mut copy = base.clone();
    let (parent, last) = parent(&mut copy, path)?;
    field(parent, last.trim_end_matches("[]"))
}

fn field(message: &DynamicMessage, name: &str) -> Result<FieldDescriptor> {
    let found = message.descriptor().get_field_by_name(name);
    found.with_context(|| format!("{} has no {name}", message.descriptor().name()))
}
