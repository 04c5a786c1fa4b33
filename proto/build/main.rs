//! Compiles `reeve/**/*.proto` without protoc. It also generates an enum of all RPCs, and `Debug` implementations that
//! hide secrets.
//!
//! The authorization code matches exhaustively on the enum, so the build fails if an RPC has no authorization rule.

#[path = "../src/secret_fields.rs"]
mod secret_fields;
mod services;

use std::{collections::HashMap, env, fmt::Write, fs, path::Path, path::PathBuf};

use prost::Message;
use prost_types::{DescriptorProto, FileDescriptorSet};

use secret_fields::is_secret_field;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=reeve");
    let out = PathBuf::from(env::var("OUT_DIR")?);

    let mut files = Vec::new();
    collect(Path::new("reeve"), &mut files)?;
    files.sort();
    let set = protox::compile(&files, ["."])?;

    fs::write(out.join("descriptors.bin"), without_bare_locations(set.clone()).encode_to_vec())?;
    fs::write(out.join("rpc.rs"), rpc_enum(&set)? + &signatures(&set)?)?;
    fs::write(out.join("redacted.rs"), redacted(&set)?)?;
    fs::write(out.join("canonical.rs"), canonical(&set)?)?;
    let redacted = with_secrets(&set).map(|message| format!(".reeve.v1.{}", message.name()));
    let redacted: Vec<String> = redacted.collect();
    prost_build::Config::new()
        .service_generator(Box::new(services::Generator::new()))
        .bytes([".reeve.internal"])
        .skip_debug(redacted)
        .compile_fds(set)?;
    Ok(())
}

fn collect(folder: &Path, files: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            collect(&path, files)?;
        } else if path.extension().is_some_and(|e| e == "proto") {
            files.push(path);
        }
    }
    Ok(())
}

/// Keeps only the source locations that have a comment. The other locations are useless at run time, and decoding them
/// would take most of the time needed to load the descriptors.
fn without_bare_locations(mut set: FileDescriptorSet) -> FileDescriptorSet {
    for info in set.file.iter_mut().flat_map(|file| &mut file.source_code_info) {
        info.location.retain(|location| {
            location.leading_comments.is_some()
                || location.trailing_comments.is_some()
                || !location.leading_detached_comments.is_empty()
        });
    }
    set
}

fn messages(set: &FileDescriptorSet) -> impl Iterator<Item = &DescriptorProto> {
    let files = set.file.iter().filter(|file| file.package() == "reeve.v1");
    files.flat_map(|file| &file.message_type)
}

fn with_secrets(set: &FileDescriptorSet) -> impl Iterator<Item = &DescriptorProto> {
    messages(set)
        .filter(|message| message.field.iter().any(|field| is_secret_field(message.name(), field.name())))
}

/// Generates a `Debug` impl for each message that has a secret. The impl prints the secret as `***`.
fn redacted(set: &FileDescriptorSet) -> Result<String, std::fmt::Error> {
    let mut impls = String::new();
    for message in with_secrets(set) {
        let mut fields = String::new();
        for field in &message.field {
            let name = field.name();
            match is_secret_field(message.name(), name) {
                true => write!(fields, ".field({name:?}, &\"***\")")?,
                false => write!(fields, ".field({name:?}, &self.{name})")?,
            }
        }
        let name = message.name();
        writeln!(
            impls,
            "impl std::fmt::Debug for crate::v1::{name} {{\n    \
             fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {{\n        \
             f.debug_struct({name:?}){fields}.finish()\n    }}\n}}"
        )?;
    }
    Ok(impls)
}

/// Implements `CanonicalRequest` for each write request. `UpdateTenantRequest` is skipped, because `src/canonical.rs`
/// has a handwritten impl for it.
fn canonical(set: &FileDescriptorSet) -> Result<String, std::fmt::Error> {
    let mut impls = String::new();
    for message in messages(set) {
        let name = message.name();
        let has = |wanted: &str| message.field.iter().any(|field| field.name() == wanted);
        if !has("request_id") || !has("validate_only") || name == "UpdateTenantRequest" {
            continue;
        }
        writeln!(impls, "impl CanonicalRequest for v1::{name} {{")?;
        impls += "fn request_id(&self) -> &str { &self.request_id }\n";
        impls += "fn validate_only(&mut self) -> &mut bool { &mut self.validate_only }\n";
        if has("etag") {
            impls += "fn etag(&mut self) -> Option<&mut String> { Some(&mut self.etag) }\n";
        }
        if has("labels") {
            impls += "fn take_unordered(&mut self) -> BTreeMap<String, String> {\n";
            impls += "std::mem::take(&mut self.labels).into_iter().collect() }\n";
        }
        impls += "}\n";
    }
    Ok(impls)
}

/// Generates the enum `Rpc`. It has one variant for each RPC of `reeve.v1`, named after the service and the method.
fn rpc_enum(set: &FileDescriptorSet) -> Result<String, std::fmt::Error> {
    let mut variants = String::new();
    let (mut paths, mut from, mut all) = (String::new(), String::new(), String::new());
    for file in set.file.iter().filter(|f| f.package() == "reeve.v1") {
        for service in &file.service {
            for method in &service.method {
                let variant = format!("{}{}", service.name().trim_end_matches("Service"), method.name());
                let path = format!("/reeve.v1.{}/{}", service.name(), method.name());
                writeln!(variants, "    /// `{path}`\n    {variant},")?;
                writeln!(paths, "            Rpc::{variant} => \"{path}\",")?;
                writeln!(from, "            \"{path}\" => Rpc::{variant},")?;
                write!(all, "Rpc::{variant}, ")?;
            }
        }
    }
    Ok(format!(
        "/// Every RPC of the public API.\n\
         #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]\n\
         pub enum Rpc {{\n{variants}}}\n\n\
         impl Rpc {{\n    /// All RPCs, in the order of the `.proto` files.\n    pub const ALL: &[Rpc] = &[{all}];\n\n\
         /// The HTTP/2 path of this RPC.\n    pub fn path(self) -> &'static str {{\n        match self {{\n{paths}        }}\n    }}\n\n\
         /// The RPC that has this HTTP/2 path.\n    pub fn from_path(path: &str) -> Option<Rpc> {{\n        Some(match path {{\n{from}            _ => return None,\n        }})\n    }}\n}}\n"
    ))
}

/// Generates a `Signature` for each RPC of every package.
fn signatures(set: &FileDescriptorSet) -> Result<String, std::fmt::Error> {
    let mut numbers = HashMap::new();
    for file in &set.file {
        for message in &file.message_type {
            for field in &message.field {
                numbers.insert(
                    format!(".{}.{}.{}", file.package(), message.name(), field.name()),
                    field.number(),
                );
            }
        }
    }
    let mut list = String::new();
    for file in &set.file {
        for service in &file.service {
            for method in &service.method {
                let name = method.name();
                let path = format!("/{}.{}/{name}", file.package(), service.name());
                writeln!(
                    list,
                    "Signature {{ path: {path:?}, name: {name:?}, client_streaming: {}, server_streaming: {}, \
                     request_id_field: {:?}, validate_only_field: {:?} }},",
                    method.client_streaming(),
                    method.server_streaming(),
                    numbers.get(&format!("{}.request_id", method.input_type())),
                    numbers.get(&format!("{}.validate_only", method.input_type())),
                )?;
            }
        }
    }
    Ok(format!(
        "impl Signature {{\n/// Every RPC, public or internal.\npub const ALL: &[Signature] = &[{list}];\n}}\n"
    ))
}
