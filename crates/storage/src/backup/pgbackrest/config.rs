//! The settings with which pgBackRest reaches and decrypts a repository.

use std::io;
use std::path::{Path, PathBuf};

use super::absolute;

/// A name and its value.
pub type Setting = (&'static str, String);

/// An S3 bucket, and how to reach it.
pub struct Bucket {
    pub name: String,
    /// The endpoint's URL. If it is empty, Amazon S3 in `region` is used.
    pub endpoint: String,
    /// If it is empty, `us-east-1` is used.
    pub region: String,
    /// Puts the bucket's name in the host name, and not in the path.
    pub virtual_hosted: bool,
    pub credentials: Credentials,
    pub ca_file: Option<PathBuf>,
}

pub enum Credentials {
    /// The access key and the secret key.
    Keys(String, String),
    /// The IAM role of a Kubernetes pod, assumed with the pod's token file.
    WebIdentity,
    InstanceRole,
}

/// The settings for one repository. `path` is the repository's absolute path, or its prefix in the bucket.
pub fn repository(path: &Path, passphrase: &str, bucket: Option<Bucket>) -> io::Result<Vec<Setting>> {
    let mut settings =
        vec![("repo1-cipher-type", "aes-256-cbc".to_owned()), ("repo1-cipher-pass", passphrase.to_owned())];
    if let Some(bucket) = bucket {
        settings.extend(bucket.settings()?);
    }
    let path = absolute(&Path::new("/").join(path))?;
    settings.push(("repo1-path", path.display().to_string()));
    Ok(settings)
}

/// Formats settings for the configuration file. A value with a control character is refused, because the file format
/// has no way to escape such a character.
pub fn lines(settings: &[Setting]) -> Result<String, String> {
    let line = |(name, value): &Setting| match value.contains(char::is_control) {
        true => Err(format!("pgBackRest's {name} cannot hold a control character")),
        false => Ok(format!("{name}={value}\n")),
    };
    settings.iter().map(line).collect()
}

impl Bucket {
    fn settings(self) -> io::Result<Vec<Setting>> {
        let region = if self.region.is_empty() { "us-east-1" } else { &self.region };
        let style = if self.virtual_hosted { "host" } else { "path" };
        let mut settings = vec![
            ("repo1-type", "s3".to_owned()),
            ("repo1-s3-bucket", self.name),
            ("repo1-s3-endpoint", endpoint(&self.endpoint, region)),
            ("repo1-s3-region", region.to_owned()),
            ("repo1-s3-uri-style", style.to_owned()),
        ];
        match self.credentials {
            Credentials::Keys(access, secret) => {
                settings.extend([("repo1-s3-key", access), ("repo1-s3-key-secret", secret)]);
            }
            Credentials::WebIdentity => settings.push(("repo1-s3-key-type", "web-id".to_owned())),
            Credentials::InstanceRole => settings.push(("repo1-s3-key-type", "auto".to_owned())),
        }
        if let Some(file) = self.ca_file {
            settings.push(("repo1-storage-ca-file", absolute(&file)?.display().to_string()));
        }
        Ok(settings)
    }
}

/// Formats an endpoint for pgBackRest. `https://` is left out, because pgBackRest assumes HTTPS for a host without a
/// scheme.
fn endpoint(url: &str, region: &str) -> String {
    match url.trim_end_matches('/').to_ascii_lowercase() {
        url if url.is_empty() => format!("s3.{region}.amazonaws.com"),
        url => url.trim_start_matches("https://").to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_written_as_pgbackrest_reads_them() {
        for (url, expected) in [
            ("", "s3.us-east-1.amazonaws.com"),
            ("https://S3.example:9000/", "s3.example:9000"),
            ("http://s3.example", "http://s3.example"),
        ] {
            let bucket = Bucket {
                name: "backups".to_owned(),
                endpoint: url.to_owned(),
                region: String::new(),
                virtual_hosted: false,
                credentials: Credentials::Keys("a".to_owned(), "b".to_owned()),
                ca_file: None,
            };
            let settings = repository(Path::new("vn/instances/one"), "secret", Some(bucket)).unwrap();
            let text = lines(&settings).unwrap();
            assert!(text.contains(&format!("\nrepo1-s3-endpoint={expected}\n")), "{text}");
            assert!(text.ends_with("\nrepo1-path=/vn/instances/one\n"), "{text}");
        }
    }

    #[test]
    fn a_value_cannot_add_a_setting() {
        assert!(lines(&[("repo1-s3-key", "a\ncmd=sh".to_owned())]).is_err());
    }
}
