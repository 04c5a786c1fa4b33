//! Validates a request to add a backup store, and encrypts its keys.

use reeve_convert::{self as convert, BadField};
use reeve_domain::State;
use reeve_domain::backup::store::{Add, S3, Store};
use reeve_domain::values::Name;
use reeve_proto::v1;
use reeve_storage::store::{Location, S3Settings, Service, check_secret};
use tonic::Status;

use super::access;
use crate::api::request::parse;
use crate::api::services::changed_fields;
use crate::authority::Authority;

const URL_BYTES_MAX: usize = 1_024;
const KEY_BYTES_MAX: usize = 1_024;
/// Google's JSON key has about 2,400 bytes.
const SECRET_BYTES_MAX: usize = 16 << 10;
const REGION_BYTES_MAX: usize = 64;
const CA_BYTES_MAX: usize = 32 << 10;

pub(super) fn parse(authority: &Authority, wire: &v1::AddStoreRequest) -> Result<Add, Status> {
    let region = parse::name("region", &wire.region)?;
    let name = parse::name_or_none("name", &wire.name)?.unwrap_or_else(|| region.clone());
    convert::line("url", &wire.url, URL_BYTES_MAX)?;
    let location = Location::parse(&wire.url).map_err(|why| BadField::new("url", why))?;
    let url = wire.url.trim_end_matches('/').to_owned();
    let s3 = match &location {
        Location::Folder(path) if path.parent().is_none() => {
            return Err(BadField::new("url", "is the root folder; give the store a folder of its own").into());
        }
        Location::Folder(_) if wire.s3.is_some() || wire.keys.is_some() => {
            return Err(BadField::new("url", "is a folder, which takes no S3 options or keys").into());
        }
        Location::Folder(_) => None,
        Location::Bucket { service, .. } => {
            let options = wire.s3.clone().unwrap_or_default();
            let keys = checked_keys(service, wire.keys.as_ref(), options.instance_role)?;
            let seal = |keys| access::seal_keys(authority, &name, &url, keys);
            Some(S3 { keys: keys.map(seal).transpose()?, ..bucket(&location, options)? })
        }
    };
    Ok(Add {
        name,
        region,
        url,
        s3,
        pitr_days: wire.pitr_days,
        copy_of: parse::name_or_none("copy_of", &wire.copy_of)?,
        registry_backups: wire.registry_backups,
    })
}

/// The fields of `keys` that differ from the stored ones.
pub(super) fn changed_keys(authority: &Authority, stored: &Store, keys: Option<&v1::S3Keys>) -> Vec<String> {
    // Keys that cannot be decrypted can still be replaced.
    let old = access::store_message(authority, stored).ok().and_then(|store| store.keys).unwrap_or_default();
    let new = keys.cloned().unwrap_or_default();
    changed_fields::of(&[
        ("keys.access_key", old.access_key.as_bytes(), new.access_key.as_bytes()),
        ("keys.secret_key", old.secret_key.as_bytes(), new.secret_key.as_bytes()),
    ])
}

/// Whether a store is the same in both states, except perhaps for its keys.
pub(super) fn has_same_settings(before: &State, after: &State, name: &Name) -> bool {
    let settings = |state: &State| {
        let store = state.backup_stores.get(name)?;
        Some((
            store.s3.as_ref().map(convert::backup::s3_options),
            store.pitr_days,
            store.is_read_only,
            state.store_copies.contains_key(name),
            state.stores_without_registry.contains(name),
        ))
    };
    settings(before) == settings(after)
}

fn checked_keys<'a>(
    service: &Service,
    keys: Option<&'a v1::S3Keys>,
    instance_role: bool,
) -> Result<Option<&'a v1::S3Keys>, BadField> {
    if keys.is_some() == instance_role {
        return Err(BadField::new("keys", "a bucket needs either keys or the instance role, and not both"));
    }
    if let Some(keys) = keys.filter(|_| *service != Service::S3) {
        if !keys.access_key.is_empty() {
            return Err(BadField::new(
                "keys.access_key",
                "must be empty; Azure and Google need only the secret key",
            ));
        }
        if keys.secret_key.len() > SECRET_BYTES_MAX {
            return Err(BadField::new("keys.secret_key", "is larger than 16 KiB"));
        }
        check_secret(service, &keys.secret_key).map_err(|why| BadField::new("keys.secret_key", why))?;
        return Ok(Some(keys));
    }
    let fields = keys.map(|k| [("keys.access_key", &k.access_key), ("keys.secret_key", &k.secret_key)]);
    for (field, key) in fields.into_iter().flatten() {
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) || !key.bytes().all(|b| b.is_ascii_graphic()) {
            return Err(BadField::new(
                field,
                format!("must have 1 to {KEY_BYTES_MAX} visible ASCII characters"),
            ));
        }
    }
    Ok(keys)
}

fn bucket(location: &Location, options: v1::S3Options) -> Result<S3, BadField> {
    let is_region = |b: u8| b.is_ascii_alphanumeric() || b"-_.".contains(&b);
    if options.region.len() > REGION_BYTES_MAX || !options.region.bytes().all(is_region) {
        return Err(BadField::new("s3.region", "may have at most 64 letters, digits, '-', '_' and '.'"));
    }
    convert::line("s3.endpoint", &options.endpoint, URL_BYTES_MAX)?;
    let mut settings = S3Settings {
        endpoint: options.endpoint,
        path_style: !options.virtual_hosted,
        checksum: !options.skip_checksum,
        allow_plain_http: options.allow_plain_http,
        sse_s3: options.sse_s3,
        sse_kms_key_id: options.sse_kms_key_id,
        ..S3Settings::default()
    };
    if !options.region.is_empty() || location.service() != Some(&Service::S3) {
        settings.region = options.region;
    }
    let checked = settings.validate_for(location);
    checked.map_err(|(field, why)| {
        BadField::new(field.trim_start_matches("backup."), why.replace("backup.s3.", ""))
    })?;
    let ca = &options.ca_pem;
    let is_certificates = ca.contains("-----BEGIN CERTIFICATE-----") && !ca.contains("PRIVATE KEY");
    if !ca.is_empty() && (ca.len() > CA_BYTES_MAX || !is_certificates) {
        return Err(BadField::new("s3.ca_pem", "must hold only CA certificates in PEM, of at most 32 KiB"));
    }
    Ok(S3 {
        endpoint: settings.endpoint,
        region: settings.region,
        virtual_hosted: options.virtual_hosted,
        ca_pem: options.ca_pem,
        allow_plain_http: options.allow_plain_http,
        skip_checksum: options.skip_checksum,
        keys: None,
        sse_s3: settings.sse_s3,
        sse_kms_key_id: settings.sse_kms_key_id,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn azure_takes_one_secret_and_no_options_of_s3() {
        let location = Location::parse("https://reeve.blob.core.windows.net/backups").unwrap();
        for (access_key, secret_key, is_accepted) in
            [("", "a2V5", true), ("id", "a2V5", false), ("", "a;b", false)]
        {
            let keys = v1::S3Keys { access_key: access_key.into(), secret_key: secret_key.into() };
            assert_eq!(checked_keys(location.service().unwrap(), Some(&keys), false).is_ok(), is_accepted);
        }
        assert_eq!(bucket(&location, v1::S3Options::default()).ok(), Some(S3::default()));
        for options in [
            v1::S3Options { region: "eu-west-1".into(), ..Default::default() },
            v1::S3Options { virtual_hosted: true, ..Default::default() },
            v1::S3Options { sse_s3: true, ..Default::default() },
            v1::S3Options { sse_kms_key_id: "alias/reeve".into(), ..Default::default() },
        ] {
            assert!(bucket(&Location::parse("s3://backups").unwrap(), options.clone()).is_ok());
            assert!(bucket(&location, options).is_err());
        }
    }
}
