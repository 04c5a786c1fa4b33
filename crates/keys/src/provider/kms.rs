//! AWS KMS, through its JSON API.

use object_store::aws::AwsAuthorizer;
use object_store::client::HttpRequestBody;
use reeve_domain::cluster::keys::{Auth, Provider};
use reeve_storage::store::{S3Settings, aws_credentials, error_chain};
use serde_json::{Value, json};

use super::{Reply, field, one_line, post, url_of};

pub(super) async fn encrypt(provider: &Provider, plain: &str) -> Result<String, String> {
    let reply = send(provider, "Encrypt", json!({ "KeyId": provider.key, "Plaintext": plain })).await?;
    result("Encrypt", &reply, "/CiphertextBlob")
}

/// Finds the key's ARN by encrypting one byte, because `DescribeKey` would need another permission.
pub(super) async fn arn(provider: &Provider) -> Result<String, String> {
    let reply = send(provider, "Encrypt", json!({ "KeyId": provider.key, "Plaintext": "AA==" })).await?;
    result("Encrypt", &reply, "/KeyId")
}

pub(super) async fn decrypt(provider: &Provider, wrapped: &str) -> Result<String, String> {
    let mut reply =
        send(provider, "Decrypt", json!({ "KeyId": provider.key, "CiphertextBlob": wrapped })).await?;
    if (400..500).contains(&reply.status) && provider.is_kms_alias() {
        // The alias may point to another key by now. Retry without a key id, so that KMS uses the key that is
        // recorded in the ciphertext.
        reply = send(provider, "Decrypt", json!({ "CiphertextBlob": wrapped })).await?;
    }
    result("Decrypt", &reply, "/Plaintext")
}

pub(super) fn default_address(region: &str) -> String {
    let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
    format!("https://kms.{region}.amazonaws.com{suffix}")
}

async fn send(provider: &Provider, action: &str, mut body: Value) -> Result<Reply, String> {
    let mut settings = S3Settings {
        region: provider.region.clone(),
        instance_role: provider.auth == Auth::InstanceRole,
        ..S3Settings::default()
    };
    // Use the credential files if they exist. An offline command on an operator's machine lacks these files, and takes
    // the credentials from the environment.
    if std::path::Path::new(&provider.access_key_file).exists() {
        settings.access_key_file = provider.access_key_file.clone().into();
        settings.secret_key_file = provider.secret_file.clone().into();
    }
    if let Ok(endpoint) = std::env::var("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
        settings.metadata_endpoint = endpoint;
    }
    let source =
        aws_credentials(&settings).map_err(|error| error.what.replace("in backup.s3", "on this machine"))?;
    let credential = source.get_credential().await.map_err(|error| error_chain(&error))?;
    let texts = [Some(&credential.key_id), credential.token.as_ref()];
    if texts.into_iter().flatten().any(|text| !text.bytes().all(|byte| byte.is_ascii_graphic())) {
        return Err(
            "the access key or the session token contains a character that is not visible ASCII".to_owned()
        );
    }

    let url = url_of(provider)?;
    body["EncryptionContext"] = json!({ "reeve": "key-ring" });
    let body = body.to_string();
    let mut request = http::Request::post(url.as_str())
        .header("content-type", "application/x-amz-json-1.1")
        .header("x-amz-target", format!("TrentService.{action}"))
        .body(HttpRequestBody::from(body.clone()))
        .map_err(|error| error.to_string())?;
    let signed = AwsAuthorizer::new(&credential, "kms", &provider.region).try_authorize(&mut request, None);
    signed.map_err(|error| error_chain(&error))?;
    post(provider, url, request.headers().clone(), body).await
}

fn result(action: &str, reply: &Reply, pointer: &str) -> Result<String, String> {
    if reply.status == 200 {
        return field(&reply.body, pointer);
    }
    let why = ["/__type", "/message", "/Message"].map(|name| field(&reply.body, name).unwrap_or_default());
    Err(one_line(&format!("{action} was refused with status {}: {}", reply.status, why.join(" "))))
}
