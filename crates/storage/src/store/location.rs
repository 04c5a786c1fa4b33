//! Parses the URL of a store: a local folder, or a prefix in an S3 bucket.

use std::path::PathBuf;

/// Where a store is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    Folder(PathBuf),
    Bucket { bucket: String, prefix: String },
}

impl Location {
    /// Whether a text is meant as the URL of a store, and not as a local path.
    pub fn is_url(text: &str) -> bool {
        text.starts_with("s3://") || text.starts_with("file://")
    }

    /// Parses `file:///a/folder` or `s3://bucket/prefix`.
    pub fn parse(url: &str) -> Result<Location, String> {
        if let Some(path) = url.strip_prefix("file://") {
            return match path.starts_with('/') {
                true => Ok(Location::Folder(path.into())),
                false => Err(format!("{url:?} does not have the form file:///a/folder")),
            };
        }
        let Some(rest) = url.strip_prefix("s3://") else {
            return Err(format!("{url:?} is neither file:///a/folder nor s3://bucket/prefix"));
        };
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if bucket.contains(['@', ':']) {
            // Do not quote the URL: it may hold a key.
            return Err("an s3:// URL must not contain keys or a port; see backup.s3".to_owned());
        }
        let is_word = |c: char| matches!(c, 'a'..='z' | '0'..='9' | '.' | '-');
        if !(3..=63).contains(&bucket.len()) || !bucket.chars().all(is_word) {
            return Err(format!("{bucket:?} is not a valid bucket name: 3 to 63 of a-z, 0-9, '.' and '-'"));
        }
        let prefix = prefix.trim_end_matches('/');
        let is_part = |part: &str| {
            let is_letter = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
            !part.is_empty() && part != "." && part != ".." && part.chars().all(is_letter)
        };
        if !prefix.is_empty() && !prefix.split('/').all(is_part) {
            return Err(format!(
                "{prefix:?} is not a valid prefix: use a-z, A-Z, 0-9, '.', '-' and '_', with single '/' \
                 separators"
            ));
        }
        Ok(Location::Bucket { bucket: bucket.to_owned(), prefix: prefix.to_owned() })
    }

    /// Returns the parent location and the last segment of the path.
    pub fn split(&self) -> Option<(Location, String)> {
        match self {
            Location::Folder(path) => {
                let name = path.file_name()?.to_str()?.to_owned();
                Some((Location::Folder(path.parent()?.to_owned()), name))
            }
            Location::Bucket { bucket, prefix } => {
                let (prefix, name) = prefix.rsplit_once('/').unwrap_or(("", prefix));
                let parent = Location::Bucket { bucket: bucket.clone(), prefix: prefix.to_owned() };
                (!name.is_empty()).then(|| (parent, name.to_owned()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_folder_and_bucket_urls_parse() {
        assert_eq!(Location::parse("file:///mnt/reeve"), Ok(Location::Folder("/mnt/reeve".into())));
        let bucket = |prefix: &str| Ok(Location::Bucket { bucket: "backups".into(), prefix: prefix.into() });
        assert_eq!(Location::parse("s3://backups"), bucket(""));
        assert_eq!(Location::parse("s3://backups/a/b/"), bucket("a/b"));
        for odd in [
            "",
            "/mnt/reeve",
            "file://mnt/reeve",
            "s3://",
            "s3://B/x",
            "s3://backups//x",
            "s3://backups/../x",
            "s3://backups/x?y",
            "gs://backups/x",
        ] {
            assert!(Location::parse(odd).is_err(), "{odd}");
        }
        let error = Location::parse("s3://key:hush@backups/x").unwrap_err();
        assert!(!error.contains("hush"), "{error}");
    }
}
