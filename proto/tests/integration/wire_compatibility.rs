//! Compares the API with `tests/wire.txt`, so that nothing is removed or changed unnoticed.

use std::{collections::BTreeSet, env, fs, path::Path};

use prost::Message;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet, ServiceDescriptorProto,
    field_descriptor_proto::Label,
};

/// In the file's header, this prefix marks a line that was removed on purpose.
const GONE: &str = "# gone: ";

#[test]
fn nothing_in_the_api_was_removed_or_changed() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/wire.txt");
    let text = fs::read_to_string(&file).unwrap();
    let (head, kept): (Vec<&str>, Vec<&str>) = text.lines().partition(|line| line.starts_with('#'));
    let listed = head.iter().filter_map(|line| line.strip_prefix(GONE));
    let (kept, listed) = (BTreeSet::from_iter(kept), BTreeSet::from_iter(listed));
    let wire = wire();
    let now: BTreeSet<&str> = wire.iter().map(String::as_str).collect();

    let gone = &(&kept - &now) - &listed;
    assert!(
        gone.is_empty(),
        "removed or changed: {gone:#?}\nThat breaks programs in every language. The header of {} explains what to do.",
        file.display()
    );
    if env::var_os("UPDATE").is_some() {
        let lines: Vec<&str> = head.into_iter().chain(now).collect();
        return fs::write(&file, lines.join("\n") + "\n").unwrap();
    }
    let new = &now - &kept;
    assert!(
        new.is_empty(),
        "new: {new:#?}\nTo record these, run: UPDATE=1 scripts/cargo.sh test -p reeve-proto --test integration wire"
    );
}

/// A line for each field, value and call of the public API.
fn wire() -> BTreeSet<String> {
    let set = FileDescriptorSet::decode(reeve_proto::DESCRIPTORS).unwrap();
    let mut lines = BTreeSet::new();
    for file in set.file.iter().filter(|file| file.package() == "reeve.v1") {
        data(file.package(), &file.message_type, &file.enum_type, &mut lines);
        for service in &file.service {
            calls(file.package(), service, &mut lines);
        }
    }
    lines
}

/// Adds the lines for the messages and enums of one scope, including nested ones.
fn data(
    scope: &str,
    messages: &[DescriptorProto],
    enums: &[EnumDescriptorProto],
    lines: &mut BTreeSet<String>,
) {
    for one in enums {
        let scope = format!("{scope}.{}", one.name());
        let values = one.value.iter();
        lines.extend(values.map(|value| format!("{scope}.{} = {}", value.name(), value.number())));
    }
    for message in messages {
        let scope = format!("{scope}.{}", message.name());
        let fields = message.field.iter();
        lines.extend(fields.map(|one| format!("{scope}.{}", field(message, one))));
        data(&scope, &message.nested_type, &message.enum_type, lines);
    }
}

/// Formats a field, such as `slug = 2 string`.
fn field(message: &DescriptorProto, field: &FieldDescriptorProto) -> String {
    let scalar = field.r#type().as_str_name().to_lowercase();
    let kind = match field.type_name() {
        "" => scalar.trim_start_matches("type_"),
        declared => declared.trim_start_matches('.'),
    };
    let how = match field.label() {
        Label::Repeated => "repeated ",
        _ if field.proto3_optional() => "optional ",
        _ => "",
    };
    // An `optional` field is the only member of a synthetic oneof, which is not listed.
    let choice = field.oneof_index.filter(|_| !field.proto3_optional());
    let choice = choice.map(|at| format!(" of {}", message.oneof_decl[at as usize].name()));
    let choice = choice.unwrap_or_default();
    format!("{} = {} {how}{kind}{choice}", field.name(), field.number())
}

/// Adds a line for each call of a service, in the form `SERVICE.CALL(REQUEST) returns (stream RESPONSE)`.
fn calls(scope: &str, service: &ServiceDescriptorProto, lines: &mut BTreeSet<String>) {
    let side = |message: &str, is_stream| {
        let how = if is_stream { "stream " } else { "" };
        format!("({how}{})", message.trim_start_matches('.'))
    };
    for call in &service.method {
        let name = format!("{scope}.{}.{}", service.name(), call.name());
        let request = side(call.input_type(), call.client_streaming());
        let response = side(call.output_type(), call.server_streaming());
        lines.insert(format!("{name}{request} returns {response}"));
    }
}
