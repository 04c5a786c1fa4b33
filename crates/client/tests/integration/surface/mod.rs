//! Checks the public API. It must match the listing in `tests/surface/api.txt`, and must expose tonic only in the
//! `grpc` module. Its data types must be `#[non_exhaustive]`.

mod walk;

use std::{collections::BTreeSet, env, fs, path::Path};

use prost::Message;
use prost_types::FileDescriptorSet;
use walk::{PublicItem, named, shown, sources, spelled_out, words};

const LISTED: &str = include_str!("../../surface/api.txt");
/// Public types that callers construct themselves, and that therefore cannot be `#[non_exhaustive]`.
const CLOSED: [&str; 6] = ["Access", "Head", "Issuer", "Limits", "Peer", "Verified"];
/// These impls may mention tonic outside the `grpc` module, because they matter only to callers that already use tonic.
const TONIC_IMPLS: [&str; 3] = [
    "impl From<Status> for Error",
    "impl From<Refused> for Status",
    "impl<S: NamedService> NamedService for TenantService<S>",
];
/// The crates whose types this crate re-exports, and their source folders.
const LENDERS: [(&str, &str); 2] = [("reeve_types", "../types/src"), ("reeve_pki", "../../crates/pki/src")];

fn folder() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn all() -> Vec<PublicItem> {
    shown(&sources(&folder().join("src")))
}

/// The public items of the re-exported types. Changing them changes this crate's API.
fn lent(all: &[PublicItem]) -> Vec<PublicItem> {
    let of = |(lender, path): (&str, &str)| {
        let from = format!("pub use {lender}::");
        let lines = all.iter().filter(|one| one.text.starts_with(&from));
        let names: BTreeSet<String> = lines
            .flat_map(|one| words(&one.text).filter(|word| !one.text.contains(&format!("{word}::"))))
            .map(str::to_owned)
            .collect();
        let mut sources = sources(&folder().join(path));
        sources.values_mut().for_each(|text| *text = spelled_out(text));
        let mut found = named(&names, &sources);
        found.retain(|one| names.contains(&one.of));
        found
    };
    LENDERS.into_iter().flat_map(of).collect()
}

/// The names that a `pub use` exports, without their paths. Empty for a glob and for any other item.
fn exports(one: &PublicItem) -> Vec<&str> {
    let paths = one.text.split_once("pub use ").map(|(_, paths)| paths);
    let paths = paths.filter(|paths| !paths.contains('*')).unwrap_or_default();
    paths.split(',').filter_map(|path| words(path).last()).collect()
}

/// An item's lines in the listing. A `pub use` gets one line per exported name, without the path.
/// That way, moving a private module does not change the listing.
fn lines(one: &PublicItem) -> Vec<String> {
    let names = exports(one);
    match one.text.split_once("pub use ") {
        Some((attributes, _)) if !names.is_empty() => {
            let line = |name| format!("{}: {attributes}pub use {name}", one.of);
            names.into_iter().map(line).collect()
        }
        _ => vec![format!("{}: {}", one.of, one.text)],
    }
}

/// The old and the new name, if the item is a deprecated alias.
fn alias(one: &PublicItem) -> Option<(&str, &str)> {
    let (attributes, names) = one.text.split_once("pub type ")?;
    names.split_once(" = ").filter(|_| attributes.contains("#[deprecated"))
}

/// If a type was renamed and its old name remains as a deprecated alias, the listing keeps using the old name. This
/// function substitutes the old names in `line`. Such a rename therefore only adds one line to the listing, for the
/// alias.
fn with_old_names(line: String, aliases: &[(&str, &str)]) -> String {
    if line.contains("#[deprecated") {
        return line;
    }
    let old_name = |piece: &str| {
        let word = words(piece).next();
        match aliases.iter().find(|(_, new)| Some(*new) == word) {
            Some((old, new)) => piece.replace(new, old),
            None => piece.to_owned(),
        }
    };
    let pieces = line.split_inclusive(|letter: char| !letter.is_alphanumeric() && letter != '_');
    pieces.map(old_name).collect()
}

#[test]
fn public_api_matches_the_listing() {
    let all = all();
    let aliases: Vec<_> = all.iter().filter_map(alias).collect();
    let now: BTreeSet<String> =
        all.iter().chain(&lent(&all)).flat_map(lines).map(|line| with_old_names(line, &aliases)).collect();
    assert!(now.len() > 150, "only {} items were found", now.len());
    if env::var_os("UPDATE").is_some() {
        let lines: Vec<&str> = now.iter().map(String::as_str).collect();
        return fs::write(folder().join("tests/surface/api.txt"), lines.join("\n") + "\n").unwrap();
    }
    let listed: BTreeSet<String> = LISTED.lines().map(str::to_owned).collect();
    let gone: Vec<_> = listed.difference(&now).collect();
    let new: Vec<_> = now.difference(&listed).collect();
    assert!(
        gone.is_empty() && new.is_empty(),
        "the public API has changed.\ngone: {gone:#?}\nnew: {new:#?}\n\
         Removing or changing an item breaks callers. That needs a new minor version before 1.0, and a new \
         major version after it.\nTo accept the change, run: \
         UPDATE=1 scripts/cargo.sh test -p reeve-client --test integration surface"
    );
}

#[test]
#[allow(deprecated, reason = "this is code written for the last release")]
fn code_that_uses_the_old_type_names_still_works() {
    use reeve_client::{
        Error, Selector,
        grpc::Said,
        select::{Head, Kind, Select, Wish},
    };

    let Error::Retry(rpc_error) = Error::from(tonic::Status::unavailable("no leader")) else {
        panic!("UNAVAILABLE must map to Error::Retry");
    };
    assert_eq!(Said::message(&rpc_error), "no leader");

    let head = Head {
        uri: &http::Uri::from_static("https://cho-ray.example/"),
        headers: &http::HeaderMap::new(),
        peer: None,
    };
    let wishes: Vec<Wish> = Select::domain().read(&head).unwrap();
    let Wish { kind, selector, .. } = &wishes[0];
    assert_eq!(*kind, Kind::Domain);
    assert_eq!(*selector, Selector::domain("cho-ray.example").unwrap());
}

/// Whether `word` is imported from tonic in this source, or names a generated client or server.
fn is_tonics(source: &str, word: &str) -> bool {
    let imports = source.split("use tonic::").skip(1);
    let mut imported = imports.flat_map(|rest| words(rest.split(';').next().unwrap_or_default()));
    let is_generated = word.ends_with("ServiceClient") || word.ends_with("ServiceServer");
    // `http` is sometimes imported through tonic, but is a separate crate.
    word == "tonic" || is_generated || word != "http" && imported.any(|one| one == word)
}

#[test]
fn tonic_types_appear_only_in_the_grpc_module() {
    let planted = "use tonic::{Status, body::Body};";
    assert!(is_tonics(planted, "Status") && is_tonics("", "tonic") && is_tonics("", "AuditServiceClient"));
    assert!(!is_tonics(planted, "StatusCode"));

    let sources = sources(&folder().join("src"));
    let all = all();
    let odd = |one: &&PublicItem| words(&one.text).any(|word| is_tonics(&sources[&one.file], word));
    let grpc = all.iter().filter(|one| one.of == "reeve_client::grpc");
    // `services!` generates the methods of `grpc::Api`.
    let in_grpc: BTreeSet<&str> = grpc.flat_map(exports).chain(["services!"]).collect();
    let (inside, outside): (Vec<_>, Vec<_>) = all
        .iter()
        .filter(odd)
        .partition(|one| in_grpc.contains(one.of.as_str()) || TONIC_IMPLS.contains(&one.text.as_str()));
    assert!(outside.is_empty(), "tonic is exposed outside of grpc: {outside:#?}");
    assert!(inside.len() > 5, "the scan found too few tonic items in grpc: {inside:#?}");
}

/// `v1` exports the messages without the generated clients and servers.
#[test]
fn v1_hides_every_generated_client_and_server() {
    let set = FileDescriptorSet::decode(reeve_proto::DESCRIPTORS).unwrap();
    let own = set.file.iter().filter(|file| file.package() == "reeve.v1");
    let services = own.flat_map(|file| &file.service).map(|service| {
        let name = service.name().chars().flat_map(|letter| {
            let parts = letter.is_ascii_uppercase().then_some('_');
            parts.into_iter().chain([letter.to_ascii_lowercase()])
        });
        name.skip(1).collect::<String>()
    });
    let made: BTreeSet<String> =
        services.flat_map(|service| [format!("{service}_client"), format!("{service}_server")]).collect();
    let hidden = all().into_iter().find(|one| one.of == "hidden!").unwrap();
    let hidden: BTreeSet<String> = words(&hidden.text).map(str::to_owned).collect();
    assert_eq!(hidden, made);
}

#[test]
fn public_data_types_are_non_exhaustive() {
    let all = all();
    let is_data =
        |one: &&PublicItem| ["pub enum ", "{ pub ", "(pub "].iter().any(|sign| one.text.contains(sign));
    let is_open =
        |one: &&PublicItem| one.text.contains("#[non_exhaustive]") || CLOSED.contains(&one.of.as_str());
    let (open, closed): (Vec<_>, Vec<_>) = all.iter().filter(is_data).partition(is_open);
    assert!(open.len() > 10, "{open:#?}");
    assert!(closed.is_empty(), "neither non_exhaustive nor listed in CLOSED: {closed:#?}");
}
