//! The OpenAPI document and the Postman collection.

use anyhow::{Result, ensure};
use reeve_web::rest::{openapi, postman_collection};
use serde_json::Value;
use tokio::process::Command;

use crate::{compatibility, fixture};

/// Words that are banned in REST names, because Reeve's internal names give them nonstandard meanings.
const BANNED_IN_NAMES: &str = "beside door doors ends heard hears judge keeper mend nameless nobody owed patience pilot room \
    said seal sealed silent took told tried trouble turn turned unsaid untold vitals wall walls whole wish witness word";
/// The words of `BANNED_IN_NAMES` that are also banned in descriptions. The rest have ordinary uses in prose.
const BANNED_IN_TEXT: &str = "door doors heard nameless nobody owed patience told unsaid untold vitals walls";

#[test]
fn the_checked_in_openapi_document_is_current_and_backward_compatible() -> Result<()> {
    let current = openapi();
    reeve_local::docs::check("reference/openapi.json", |checked_in| {
        let broken = compatibility::breaking_changes(&serde_json::from_str(checked_in)?, &current);
        ensure!(broken.is_empty(), "these changes would break REST clients: {broken:#?}");
        Ok(format!("{current:#}\n"))
    })
}

#[test]
fn the_checked_in_postman_collection_is_current() -> Result<()> {
    reeve_local::docs::check("reference/postman.json", |_| Ok(format!("{:#}\n", postman_collection())))
}

#[tokio::test]
async fn spectral_has_no_warning() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let document = dir.path().join("openapi.json");
    std::fs::write(&document, format!("{:#}", openapi()))?;
    let mut spectral = Command::new(fixture::tools("node").await?.join("node_modules/.bin/spectral"));
    spectral.arg("lint").arg(&document).args(["--fail-severity", "hint", "--ruleset"]);
    spectral.arg(fixture::root().join("crates/web/tests/tools/spectral.yaml"));
    let printed = fixture::run(&mut spectral).await?;
    ensure!(printed.contains("No results"), "{printed}");
    Ok(())
}

#[test]
fn the_document_uses_plain_words() {
    // "Seal" must not stand for "encrypt". These names are about sealing an adopted tenant.
    let of_adoption = ["SealTenant", "/seal", "\"seal\"", "\"sealed\"", "seal_time"];
    let text = of_adoption.iter().fold(openapi().to_string(), |text, name| {
        text.replace(name, &name.to_lowercase().replace("seal", "close"))
    });
    let mut document: Value = serde_json::from_str(&text).unwrap();
    // Error reasons are exempt, because REST cannot rename them: they are the same in every API.
    document["components"]["schemas"]["ErrorReason"].take();
    let mut found = Vec::new();
    find_banned(&document, "", &mut found);
    assert!(found.is_empty(), "reword the comment, or add a row to names.rs: {found:#?}");

    find_banned(&serde_json::json!({"NodeVitals": {"enum": ["ends_all"]}}), "", &mut found);
    assert_eq!(found.len(), 2);
}

fn find_banned(value: &Value, at: &str, found: &mut Vec<String>) {
    let mut check = |text: &str, banned: &str| {
        let spaced: String =
            text.chars().flat_map(|c| c.is_uppercase().then_some(' ').into_iter().chain([c])).collect();
        let spaced = spaced.to_lowercase();
        let words = spaced.split(|c: char| !c.is_alphanumeric());
        let words = words.filter(|word| banned.split_whitespace().any(|known| known == *word));
        found.extend(words.map(|word| format!("{at}: {word}")));
    };
    match value {
        Value::String(text) if text.contains(' ') => check(text, BANNED_IN_TEXT),
        Value::String(name) => check(name, BANNED_IN_NAMES),
        Value::Array(items) => items.iter().for_each(|item| find_banned(item, at, found)),
        Value::Object(object) => {
            object.keys().for_each(|name| check(name, BANNED_IN_NAMES));
            for (name, value) in object {
                find_banned(value, &format!("{at}/{name}"), found);
            }
        }
        _ => {}
    }
}
