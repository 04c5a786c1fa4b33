//! Checks that a store accepts the requests that backups need.

use object_store::{ObjectStoreExt, PutMode};

use super::{Backend, Reason, Store, StoreError};
use crate::backup::delete_folder;

const CONTENT: &str = "written by `reeve backup store add`\n";

impl Store {
    /// Tests the store by creating, reading, listing and deleting small objects in the folder `name`. That name must
    /// be unique.
    ///
    /// With `multipart`, it also tests a multipart upload, which base backups use.
    pub async fn check(&self, name: &str, multipart: bool) -> Result<(), StoreError> {
        let object = format!("{name}/object");
        self.put_text(&object, CONTENT).await.map_err(|error| self.explain_write(error))?;
        let checked = self.check_requests(name, multipart).await;
        let deleted = delete_folder(self, name).await.map_err(doing("delete"));
        checked.and(deleted)?;
        match self.read(&object).await.map_err(doing("look for a missing object"))? {
            Some(_) => Err(unusable("an object is still there after it was deleted")),
            None => Ok(()),
        }
    }

    /// Writes an object, or replaces it.
    pub async fn put_text(&self, name: &str, text: &'static str) -> Result<(), StoreError> {
        let put = self.objects().put(&self.path(name), text.into()).await;
        put.map(drop).map_err(|error| StoreError::of_store(&error))
    }

    /// S3 gives the same error for a missing permission and for a missing header that the bucket's policy requires.
    fn explain_write(&self, error: StoreError) -> StoreError {
        let mut error = doing("write")(error);
        let lacks_header = matches!(&self.backend, Backend::S3(bucket) if !bucket.requests_encryption);
        if error.reason == Reason::Denied && lacks_header {
            error.what += "; if the bucket's policy requires encryption, add --sse-kms-key-id or --sse-s3";
        }
        error
    }

    async fn check_requests(&self, name: &str, multipart: bool) -> Result<(), StoreError> {
        let (objects, once) = (self.objects(), format!("{name}/once"));
        let path = self.path(&once);
        let how = match self.folder() {
            Some(_) => "create a hard link",
            None => "write conditionally (If-None-Match)",
        };
        for content in [CONTENT, "this must not replace it\n"] {
            match objects.put_opts(&path, content.into(), PutMode::Create.into()).await {
                Ok(_) | Err(object_store::Error::AlreadyExists { .. }) => {}
                Err(error) => return Err(doing(how)(StoreError::of_store(&error))),
            }
        }
        if self.read(&once).await.map_err(doing("read"))?.as_deref() != Some(CONTENT.as_bytes()) {
            return Err(unusable(
                "it ignores conditional writes (If-None-Match), or does not return what was written",
            ));
        }
        if !self.list_below(name).await.map_err(doing("list"))?.contains("once") {
            return Err(unusable("a listing does not show what was just written"));
        }
        if multipart {
            let upload = async {
                let mut upload = objects.put_multipart(&self.path(&format!("{name}/parts"))).await?;
                upload.put_part(CONTENT.into()).await?;
                upload.complete().await
            };
            let uploaded = upload.await.map_err(|error| StoreError::of_store(&error));
            uploaded.map_err(doing("upload in parts"))?;
        }
        Ok(())
    }
}

fn doing(what: &str) -> impl Fn(StoreError) -> StoreError {
    move |error| StoreError::new(error.reason, format!("cannot {what}: {}", error.what))
}

fn unusable(why: &str) -> StoreError {
    StoreError::new(Reason::Other, why)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Location, S3Settings};

    #[tokio::test]
    async fn a_denied_write_without_an_encryption_header_names_the_flags() {
        let key = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(key.path(), "key").unwrap();
        for (reason, sse_s3, names_flags) in
            [(Reason::Denied, false, true), (Reason::Denied, true, false), (Reason::Full, false, false)]
        {
            let settings = S3Settings {
                endpoint: "http://127.0.0.1:9".to_owned(),
                access_key_file: key.path().to_owned(),
                secret_key_file: key.path().to_owned(),
                sse_s3,
                ..S3Settings::default()
            };
            let store = Store::open(&Location::parse("s3://backups/reeve").unwrap(), &settings).unwrap();
            let error = store.explain_write(StoreError::new(reason, "refused"));
            assert_eq!(error.what.contains("--sse-kms-key-id or --sse-s3"), names_flags, "{error}");
        }
    }
}
