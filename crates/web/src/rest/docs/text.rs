//! Builds the descriptions of calls, messages and fields for the API documentation, mostly from the protos' comments.

use std::collections::HashMap;
use std::sync::LazyLock;

use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, ServiceDescriptor};

use crate::rest::names::{self, POOL};
use crate::rest::route::Route;

/// The `SourceCodeInfo` path of a proto file's `syntax` line. The file's top comment is attached to that line.
const SYNTAX: [i32; 1] = [12];

/// Descriptions of common fields. These fields mean the same in every message, so the protos do not comment on them.
#[rustfmt::skip]
const USUAL_FIELDS: &[(&str, &str)] = &[
    ("tenant", "A tenant's id or slug."),
    ("tenant_id", "A tenant's id."),
    ("slug", "The tenant's short name."),
    ("tenant_slug", "The tenant's short name."),
    ("group", "A group's name."),
    ("region", "A region's name."),
    ("channel", "A schema channel's name."),
    ("store", "A backup store's name."),
    ("member", "A member's name."),
    ("operation", "An operation's id."),
    ("actor", "The principal that started it."),
    ("etag", "Set this to make the request fail with ETAG_MISMATCH if the tenant has changed."),
    ("page_size", "The maximum number of items to return: 100 by default, at most 1000."),
    ("page_token", "The `next_page_token` of the previous page."),
    ("next_page_token", "Send it as `page_token` for the next page. Empty on the last page."),
    ("validate_only", "Checks everything and changes nothing."),
    ("mod_revision", "The revision of its last change."),
    ("create_time", "When it was created."),
    ("update_time", "When it was last changed."),
];

/// The protos' comments, keyed by file name and `SourceCodeInfo` path.
static COMMENTS: LazyLock<HashMap<(String, Vec<i32>), String>> = LazyLock::new(|| {
    let mut comments = HashMap::new();
    for file in POOL.file_descriptor_protos() {
        let locations = file.source_code_info.iter().flat_map(|info| &info.location);
        for location in locations.filter(|location| location.leading_comments.is_some()) {
            let words: Vec<&str> = location.leading_comments().split_whitespace().collect();
            comments.insert((file.name().to_owned(), location.path.clone()), words.join(" "));
        }
    }
    comments
});

/// The comment on the definition at `path`.
pub(super) fn comment(file: &FileDescriptor, path: &[i32]) -> Option<String> {
    let text = COMMENTS.get(&(file.name().to_owned(), path.to_vec()));
    text.filter(|text| !text.is_empty()).map(|text| names::in_text(text))
}

/// Turns a name into a title. For example, `ListTenants` becomes "List tenants".
pub(super) fn title(name: &str) -> String {
    let mut title = names::words(name).join(" ");
    if let Some(first) = title.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    title
}

pub(super) fn of_field(field: &FieldDescriptor) -> String {
    let of_type = || match field.kind() {
        Kind::Message(message) if message.package_name() == "reeve.v1" => {
            comment(&message.parent_file(), message.path())
        }
        Kind::Message(_) => None,
        Kind::Enum(kind) => comment(&kind.parent_file(), kind.path()),
        _ => USUAL_FIELDS.iter().find(|(name, _)| *name == field.name()).map(|(_, text)| (*text).to_owned()),
    };
    let text = comment(&field.parent_file(), field.path()).or_else(of_type);
    let mut text = text.unwrap_or_else(|| format!("{}.", title(names::of(field.full_name()))));
    if let Some(oneof) = field.containing_oneof().filter(|oneof| oneof.fields().len() > 1) {
        let all: Vec<&str> =
            oneof.fields().filter(names::is_offered).map(|field| names::of(field.full_name())).collect();
        text += &format!(" At most one of these is set: {}.", all.join(", "));
    }
    text
}

pub(super) fn summary(route: &Route) -> String {
    title(names::of(route.call.full_name()))
}

pub(super) fn of_route(route: &Route) -> String {
    if route.has_mask {
        return "Changes the fields that are in the body. Each is replaced entirely. Null clears a field."
            .to_owned();
    }
    let text = comment(&route.call.parent_file(), route.call.path());
    text.unwrap_or_else(|| format!("{}.", summary(route)))
}

pub(super) fn tag(service: &ServiceDescriptor) -> String {
    title(service.name().trim_end_matches("Service"))
}

pub(super) fn of_service(service: &ServiceDescriptor) -> String {
    let file = service.parent_file();
    let texts = [comment(&file, &SYNTAX), comment(&file, service.path())];
    let texts: Vec<String> = texts.into_iter().flatten().collect();
    match texts.is_empty() {
        true => format!("{}.", tag(service)),
        false => texts.join(" "),
    }
}
