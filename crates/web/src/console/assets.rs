//! Serves the style sheet, the script and the icon, which are compiled into the program.

use std::sync::LazyLock;

use axum::Router;
use axum::routing::get;
use http::header;
use sha2::{Digest, Sha256};

/// The path, media type and content of each asset.
const ASSETS: [(&str, &str, &str); 3] = [
    ("/assets/console.css", "text/css; charset=utf-8", include_str!("assets/console.css")),
    ("/assets/console.js", "text/javascript; charset=utf-8", include_str!("assets/console.js")),
    ("/assets/icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
];

/// A hash of all assets. Pages put the hash in each asset's URL, so that a browser reloads the assets when an upgrade
/// has changed them.
pub(super) fn version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| {
        let all: String = ASSETS.iter().map(|(_, _, content)| *content).collect();
        hex::encode(&Sha256::digest(all.as_bytes())[..6])
    });
    VERSION.as_str()
}

pub(super) fn router() -> Router {
    let mut router = Router::new();
    for (path, media_type, content) in ASSETS {
        let headers = [(header::CONTENT_TYPE, media_type), (header::CACHE_CONTROL, "max-age=3600")];
        router = router.route(path, get(move || std::future::ready((headers.clone(), content))));
    }
    router
}
