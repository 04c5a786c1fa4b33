//! Gets AWS keys for the role of a pod, a container or an EC2 instance, in that order, as AWS's own clients do.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential, AwsCredentialProvider};
use object_store::{CredentialProvider, RetryConfig};
use url::Url;

use super::error::{Reason, StoreError};
use super::settings::S3Settings;
use super::transport::Transport;
use crate::http_client::{self, is_loopback};

/// The metadata service runs on the machine's own hypervisor, so it responds at once if it exists.
const TIMEOUT: Duration = Duration::from_secs(2);
const RETRIES_MAX: usize = 2;
const STS_TIMEOUT: Duration = Duration::from_secs(10);

const TOKEN_FILE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
const RELATIVE_URI: &str = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
const FULL_URI: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
const HEADER_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
/// The addresses of the credential agents of ECS and of EKS Pod Identity. They use plain HTTP.
const CONTAINER_HOSTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "[fd00:ec2::23]"];

type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

/// Whether the environment configures the role of a pod or a container, and has no access key.
pub(super) fn is_in_environment() -> bool {
    variable("AWS_ACCESS_KEY_ID").is_none()
        && [TOKEN_FILE, RELATIVE_URI, FULL_URI].into_iter().any(|name| variable(name).is_some())
}

/// Fetches keys when a request needs them, and again before they expire.
pub(super) fn provider(bucket: &str, settings: &S3Settings) -> Result<AwsCredentialProvider, StoreError> {
    provider_in(&variable, bucket, settings)
}

fn provider_in(
    environment: Environment<'_>,
    bucket: &str,
    settings: &S3Settings,
) -> Result<AwsCredentialProvider, StoreError> {
    let (builder, setting, service) = if let Some(file) = environment(TOKEN_FILE) {
        (web_identity(environment, file, &settings.region), TOKEN_FILE, "STS")
    } else if let Some(path) = environment(RELATIVE_URI) {
        (task(path), RELATIVE_URI, "the container's agent")
    } else if let Some(address) = environment(FULL_URI) {
        (container(environment, address), FULL_URI, "the container's agent")
    } else {
        (instance(settings), "backup.s3.metadata_endpoint", "the metadata service")
    };
    // `object_store` exposes its credential provider only through a store, so build a store to get the provider.
    let store = builder
        .map_err(|why| StoreError::new(Reason::Settings, format!("{setting}: {why}")))?
        .with_bucket_name(bucket)
        .with_retry(RetryConfig { max_retries: RETRIES_MAX, ..RetryConfig::default() })
        .build()
        .map_err(|error| StoreError::of_store(&error))?;
    Ok(Arc::new(InstanceRole {
        keys: store.credentials().clone(),
        service,
        header_file: environment(HEADER_FILE).filter(|_| setting == FULL_URI),
    }))
}

fn web_identity(environment: Environment<'_>, file: String, region: &str) -> Result<AmazonS3Builder, String> {
    let region = environment("AWS_REGION").unwrap_or_else(|| region.to_owned());
    let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
    let address = environment("AWS_ENDPOINT_URL_STS")
        .unwrap_or_else(|| format!("https://sts.{region}.amazonaws.com{suffix}"));
    let roots = http_client::roots(environment("AWS_CA_BUNDLE").unwrap_or_default().as_ref())?;
    Ok(AmazonS3Builder::new()
        .with_http_connector(Transport::new(private_url(&address, &[])?, &roots, STS_TIMEOUT)?)
        .with_config(Key::StsEndpoint, address)
        .with_config(Key::WebIdentityTokenFile, file)
        .with_config(Key::RoleArn, environment("AWS_ROLE_ARN").ok_or("it needs AWS_ROLE_ARN")?)
        .with_config(
            Key::RoleSessionName,
            environment("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| "reeve".to_owned()),
        ))
}

fn task(path: String) -> Result<AmazonS3Builder, String> {
    let url = private_url(&format!("http://{}{path}", CONTAINER_HOSTS[0]), &CONTAINER_HOSTS)?;
    Ok(AmazonS3Builder::new()
        .with_http_connector(Transport::direct(url, TIMEOUT)?)
        .with_config(Key::ContainerCredentialsRelativeUri, path))
}

fn container(environment: Environment<'_>, address: String) -> Result<AmazonS3Builder, String> {
    // Require the token file. Without it, `object_store` would ignore `address` and use the EC2 instance's role.
    let file = environment(HEADER_FILE).ok_or("it needs AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")?;
    Ok(AmazonS3Builder::new()
        .with_http_connector(Transport::direct(private_url(&address, &CONTAINER_HOSTS)?, STS_TIMEOUT)?)
        .with_config(Key::ContainerCredentialsFullUri, address)
        .with_config(Key::ContainerAuthorizationTokenFile, file))
}

fn instance(settings: &S3Settings) -> Result<AmazonS3Builder, String> {
    let url = settings.metadata_url()?;
    Ok(AmazonS3Builder::new()
        .with_metadata_endpoint(url.as_str().trim_end_matches('/'))
        .with_http_connector(Transport::direct(url, TIMEOUT)?))
}

/// Parses the URL of a credential endpoint. Refuses the URL if a token sent to it would cross the network in plain
/// text.
fn private_url(address: &str, local_hosts: &[&str]) -> Result<Url, String> {
    let url = Url::parse(address).map_err(|error| format!("its endpoint is not a URL: {error}"))?;
    let is_local = is_loopback(url.host()) || url.host_str().is_some_and(|host| local_hosts.contains(&host));
    match url.scheme() == "https" || is_local {
        true => Ok(url),
        false => Err("its endpoint must use https, or be on this machine".to_owned()),
    }
}

/// Wraps a credential provider, and reports its failures as missing credentials. Otherwise the failures would look
/// like errors of the S3 store.
#[derive(Debug)]
struct InstanceRole {
    keys: AwsCredentialProvider,
    service: &'static str,
    /// The path of the file that holds the value of the Authorization header.
    header_file: Option<String>,
}

#[async_trait]
impl CredentialProvider for InstanceRole {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let header = self.header_file.as_ref().and_then(|path| std::fs::read(path).ok());
        let keys = match header.is_some_and(|header| header.iter().any(u8::is_ascii_control)) {
            // `object_store` would panic on such a header value.
            true => Err(format!(
                "the file named by {HEADER_FILE} has a line break or another control character; remove that character"
            )),
            false => self
                .keys
                .get_credential()
                .await
                .map_err(|error| StoreError::of_store(&error).what.replace("the store", self.service)),
        };
        keys.map_err(|why| {
            let what = format!("cannot get keys for the instance role: {why}");
            object_store::Error::Generic {
                store: "S3",
                source: Box::new(StoreError::new(Reason::Credentials, what)),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;

    const OF_STS: &str = "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
        <AccessKeyId>id</AccessKeyId><SecretAccessKey>secret</SecretAccessKey><SessionToken>session</SessionToken>\
        <Expiration>2999-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleWithWebIdentityResult>\
        </AssumeRoleWithWebIdentityResponse>";
    const OF_CONTAINER: &str = r#"{"AccessKeyId":"id","SecretAccessKey":"secret","Token":"session","Expiration":"2999-01-01T00:00:00Z"}"#;

    #[tokio::test]
    async fn a_token_with_a_line_break_is_an_error() {
        let token = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&token, "jwt\n").unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let environment = |name: &str| match name {
            FULL_URI => Some(format!("http://{}", listener.local_addr().unwrap())),
            HEADER_FILE => Some(token.path().display().to_string()),
            _ => None,
        };
        let provider = provider_in(&environment, "b", &S3Settings::default()).unwrap();
        assert!(provider.get_credential().await.unwrap_err().to_string().contains("line break"));
    }

    #[tokio::test]
    async fn a_pods_token_is_exchanged_for_keys() {
        let token = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&token, "jwt").unwrap();
        for (endpoint, file, body, expected) in [
            ("AWS_ENDPOINT_URL_STS", TOKEN_FILE, OF_STS, "WebIdentityToken=jwt"),
            (FULL_URI, "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", OF_CONTAINER, "authorization: jwt"),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = format!("http://{}", listener.local_addr().unwrap());
            let server = std::thread::spawn(move || {
                let (mut stream, _) = listener.accept().unwrap();
                let lines = BufReader::new(&stream).lines().map(Result::unwrap);
                let head: String = lines.take_while(|line| !line.is_empty()).collect();
                write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
                head
            });
            let environment = |name: &str| match name {
                "AWS_ROLE_ARN" => Some("arn:aws:iam::123456789012:role/reeve".to_owned()),
                _ if name == endpoint => Some(address.clone()),
                _ => (name == file).then(|| token.path().display().to_string()),
            };
            let settings = S3Settings { metadata_endpoint: address.clone(), ..S3Settings::default() };
            let keys = provider_in(&environment, "b", &settings).unwrap().get_credential().await.unwrap();
            assert_eq!(keys.token.as_deref(), Some("session"));
            let head = server.join().unwrap();
            assert!(head.contains(expected), "{head}");
        }
    }
}
