//! Runs nginx as a reverse proxy, with gzip enabled and otherwise default settings.

use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::{free_ports, until};

/// A running nginx. Dropping it stops the process.
pub struct Nginx {
    pub url: String,
    process: Child,
}

impl Nginx {
    /// Starts nginx in front of `upstream`, which is a URL without a path. nginx keeps its files in `dir`.
    pub async fn start(upstream: &str, dir: &Path) -> Result<Nginx> {
        let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
        let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|kind| format!("{kind}_temp_path {kind};"));
        let config = format!(
            "daemon off; master_process off; pid nginx.pid; events {{}}
             http {{ access_log off; {} gzip on; gzip_types *;
                     server {{ listen {address}; location / {{ proxy_pass {upstream}; }} }} }}",
            folders.concat()
        );
        std::fs::write(dir.join("nginx.conf"), config)?;
        let path = format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default());
        let process = Command::new("nginx")
            .args(["-e", "stderr", "-c", "nginx.conf", "-p"])
            .arg(dir)
            .env("PATH", path)
            .spawn();
        let nginx = Nginx {
            url: format!("http://{address}"),
            process: process.context("nginx is missing; run scripts/setup.sh test")?,
        };
        until("nginx to listen", Duration::from_secs(60), async || {
            Ok(tokio::net::TcpStream::connect(&address).await.ok())
        })
        .await?;
        Ok(nginx)
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
