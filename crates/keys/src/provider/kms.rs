//! AWS KMS, through its JSON API.

use object_store::aws::AwsAuthorizer;
use object_store::client::HttpRequestBody;
use reeve_domain::keys::{Auth, Provider};
use reeve_storage::store::{S3Settings, aws_credentials, error_chain};
use serde_json::{Value, json};

use super::{field, one_line, post, url_of};

pub(super) async fn encrypt(provider: &Provider, plain: &str) -> Result<String, String> {
    field(
        &call(provider, "Encrypt", ("Plaintext", plain)).await?,
        "/CiphertextBlob",
    )
}

pub(super) async fn decrypt(provider: &Provider, wrapped: &str) -> Result<String, String> {
    field(
        &call(provider, "Decrypt", ("CiphertextBlob", wrapped)).await?,
        "/Plaintext",
    )
}

pub(super) fn default_address(region: &str) -> String {
    let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
    format!("https://kms.{region}.amazonaws.com{suffix}")
}

async fn call(provider: &Provider, action: &str, (name, value): (&str, &str)) -> Result<Value, String> {
    let mut settings = S3Settings {
        instance_role: provider.auth == Auth::InstanceRole,
        ..S3Settings::default()
    };
    // An operator's machine has none of the nodes' files, and uses the environment.
    if std::path::Path::new(&provider.access_key_file).exists() {
        settings.access_key_file = provider.access_key_file.clone().into();
        settings.secret_key_file = provider.secret_file.clone().into();
    }
    if let Ok(endpoint) = std::env::var("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
        settings.metadata_endpoint = endpoint;
    }
    let source =
        aws_credentials(&settings).map_err(|error| error.what.replace("in backup.s3", "on this machine"))?;
    let credential = source
        .get_credential()
        .await
        .map_err(|error| error_chain(&error))?;
    let texts = [Some(&credential.key_id), credential.token.as_ref()];
    if texts
        .into_iter()
        .flatten()
        .any(|text| !text.bytes().all(|byte| byte.is_ascii_graphic()))
    {
        return Err("the access key or the session token holds a character that none has".to_owned());
    }

    let url = url_of(provider)?;
    let mut body = json!({ "KeyId": provider.key, "EncryptionContext": { "reeve": "key-ring" } });
    body[name] = value.into();
    let body = body.to_string();
    let mut request = http::Request::post(url.as_str())
        .header("content-type", "application/x-amz-json-1.1")
        .header("x-amz-target", format!("TrentService.{action}"))
        .body(HttpRequestBody::from(body.clone()))
        .map_err(|error| error.to_string())?;
    let signed = AwsAuthorizer::new(&credential, "kms", &provider.region).try_authorize(&mut request, None);
    signed.map_err(|error| error_chain(&error))?;
    match post(provider, url, request.headers().clone(), body).await? {
        (200, response) => Ok(response),
        (status, response) => {
            let why =
                ["/__type", "/message", "/Message"].map(|name| field(&response, name).unwrap_or_default());
            let why = why.join(" ");
            Err(one_line(&format!(
                "{action} was refused with status {status}: {why}"
            )))
        }
    }
}
