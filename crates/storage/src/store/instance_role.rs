//! Gets S3 keys from the EC2 instance metadata service (IMDSv2). Used only with `backup.s3.instance_role`.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use object_store::aws::{AmazonS3Builder, AwsCredential, AwsCredentialProvider};
use object_store::{CredentialProvider, RetryConfig};

use super::error::{Reason, StoreError};
use super::settings::S3Settings;
use super::transport::Transport;

/// The service runs on the machine's own hypervisor: it responds at once, or is not there.
const TIMEOUT: Duration = Duration::from_secs(2);
const RETRIES_MAX: usize = 2;

/// Fetches keys when a request needs them, and again before they expire.
pub(super) fn provider(bucket: &str, settings: &S3Settings) -> Result<AwsCredentialProvider, StoreError> {
    let wrong = |why| StoreError::new(Reason::Settings, format!("backup.s3.metadata_endpoint: {why}"));
    let url = settings.metadata_url().map_err(wrong)?;
    // `object_store` exposes its provider only through a store.
    let store = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_metadata_endpoint(url.as_str().trim_end_matches('/'))
        .with_http_connector(Transport::direct(url, TIMEOUT).map_err(wrong)?)
        .with_retry(RetryConfig {
            max_retries: RETRIES_MAX,
            ..RetryConfig::default()
        })
        .build()
        .map_err(|error| StoreError::of_store(&error))?;
    Ok(Arc::new(InstanceRole(store.credentials().clone())))
}

/// Reports failures as missing credentials, so that the operator does not look for them at the store.
#[derive(Debug)]
struct InstanceRole(AwsCredentialProvider);

#[async_trait]
impl CredentialProvider for InstanceRole {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        self.0.get_credential().await.map_err(|error| {
            let why = StoreError::of_store(&error).what;
            let why = why.replace("the store", "the metadata service");
            let what = format!("the instance role gave no keys: {why}");
            object_store::Error::Generic {
                store: "S3",
                source: Box::new(StoreError::new(Reason::Credentials, what)),
            }
        })
    }
}
