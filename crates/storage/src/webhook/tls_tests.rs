//! Tests the webhook sender against an HTTPS server that demands a client certificate and a token.

use std::process::Command;

use axum::Router;
use reeve_support::https::Ca;

use super::*;

async fn receive(headers: HeaderMap, body: Bytes) -> (StatusCode, [(&'static str, &'static str); 1]) {
    let header = |name: &str| headers.get(name).map_or("", |value| value.to_str().unwrap());
    let signed =
        |key: &[u8]| sign(key, header("webhook-id"), header("webhook-timestamp").parse().unwrap(), &body);
    let status = match header("authorization") {
        "Bearer busy" => StatusCode::TOO_MANY_REQUESTS,
        "Bearer s3cr3t" if header("webhook-signature") == [signed(b"new"), signed(b"old")].join(" ") => {
            StatusCode::OK
        }
        _ => StatusCode::UNAUTHORIZED,
    };
    (status, [("retry-after", "7")])
}

async fn post(url: &str, ca_pem: &str, identity_pem: &str, bearer_token: &str) -> Result<(), PostError> {
    let credentials = Credentials { ca_pem, identity_pem, bearer_token };
    let endpoint = Endpoint::new(&format!("{url}/s3cr3t"), credentials, Duration::from_secs(60)).unwrap();
    endpoint.post(&[b"new", b"old"], "id", "application/json", "[]".into()).await
}

#[tokio::test]
async fn the_error_for_a_missing_or_wrong_credential_names_the_remedy() {
    let (ca, other) = (Ca::new("Clinic").unwrap(), Ca::new("Other").unwrap());
    let url = ca.serve(Router::new().fallback(receive)).await.unwrap();
    let identity = |ca: &Ca| ca.issue("reeve").map(|own| own.cert + &own.key).unwrap();
    let (root, own, foreign) = (ca.pem(), identity(&ca), identity(&other));
    post(&url, &root, &own, "s3cr3t").await.unwrap();

    let by_name = url.replace("127.0.0.1", "localhost");
    let cases: [(&str, &str, &str, &str, &str); 7] = [
        (&url, "", &own, "s3cr3t", "--ca-file"),
        (&url, &other.pem(), &own, "s3cr3t", "--ca-file"),
        (&by_name, &root, &own, "s3cr3t", "subject alternative names"),
        (&url, &root, "", "s3cr3t", "asks for a client certificate"),
        (&url, &root, &foreign, "s3cr3t", "the client certificate"),
        (&url, &root, &own, "", "--bearer-token-file"),
        (&url, &root, &own, "s3cr3t2", "check the bearer token"),
    ];
    for (url, ca_pem, identity, token, remedy) in cases {
        let error = post(url, ca_pem, identity, token).await.unwrap_err().to_string();
        assert!(error.contains(remedy) && !error.contains("s3cr3t"), "{remedy}: {error}");
    }
    let busy = post(&url, &root, &own, "busy").await.unwrap_err();
    assert_eq!(busy.retry_after, Some(Duration::from_secs(7)));
}

#[tokio::test]
async fn the_files_that_openssl_writes_are_accepted() {
    let (ca, folder) = (Ca::new("Clinic").unwrap(), tempfile::tempdir().unwrap());
    let url = ca.serve(Router::new().fallback(receive)).await.unwrap();
    std::fs::write(folder.path().join("ca"), ca.pem() + &ca.key_pem()).unwrap();
    std::fs::write(folder.path().join("v3"), "extendedKeyUsage=clientAuth").unwrap();
    let openssl = |args: &str| {
        let output = Command::new("openssl").args(args.split(' ')).current_dir(&folder).output().unwrap();
        assert!(output.status.success(), "{args}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    for make_key in [
        "genrsa -traditional 2048",
        "genrsa 2048",
        "ecparam -genkey -name prime256v1",
        "ecparam -genkey -name secp384r1 -noout",
        "genpkey -algorithm ed25519",
    ] {
        let key = openssl(make_key);
        std::fs::write(folder.path().join("key"), &key).unwrap();
        openssl("req -new -key key -subj /CN=reeve -out csr");
        let cert = openssl("x509 -req -in csr -CA ca -extfile v3 -text");
        // The chain is in the wrong order, and each part has a BOM and CRLF, as if saved by a Windows editor.
        let windows = |pem: &str| format!("\u{feff}{}", pem.trim().replace('\n', "\r\n"));
        let (root, own) = (windows(&ca.pem()), windows(&key) + &windows(&cert));
        post(&url, &root, &(root.clone() + &own), "s3cr3t").await.expect(make_key);

        let version_1 = openssl("x509 -req -in csr -CA ca");
        crate::sink_tls::check_identity(&(version_1 + &key)).expect(make_key);
        let mut unusable = vec![
            (openssl("pkey -in key -aes256 -passout pass:word"), "is encrypted"),
            (ca.key_pem(), "does not match"),
        ];
        if make_key.contains("traditional") {
            unusable.push((openssl("rsa -in key -traditional -aes256 -passout pass:word"), "is encrypted"));
        }
        for (key, why) in unusable {
            let error = crate::sink_tls::check_identity(&(key + &cert)).unwrap_err();
            assert!(error.contains(why), "{make_key}: {error}");
        }
    }
}
