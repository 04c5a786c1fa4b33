//! Tests a bucket as the copy of a store.

use std::fs;

use anyhow::Result;
use reeve_support::s3::{Options, Server};

use crate::backups::fixture::{GROUP, Hospitals, small_fleet};
use crate::backups::stores::{bucket_flags, copy_outlives_the_first};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_works_as_a_copy_and_wrong_credentials_do_not_replace_working_ones() -> Result<()> {
    let (fleet, server) = (small_fleet().start().await?, Server::start(Options::default()).await?);
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    fleet.add_backup_stores(7).await?;
    let target = format!("s3://backups/vn {}", bucket_flags(&app, &server)?);
    copy_outlives_the_first(&app, &fleet.backup_dir("vn"), &target, &server.folder().join("vn")).await?;

    let elsewhere = Server::start(Options::default()).await?;
    let add = |flags: &str| format!("backup store add s3://backups/vn --region vn --name far {flags}");
    app.expect(&add(&bucket_flags(&app, &elsewhere)?), 1, &["backups are not there"])?;
    let flags = bucket_flags(&app, &server)?;
    fs::write(app.file("secret.key"), "mistyped")?;
    app.expect(&add(&flags), 1, &["secret key does not match"])?;
    app.back_up("hue").await?;

    fleet.agent(GROUP)?.kill9_and_keep_down()?;
    app.expect(&add(&bucket_flags(&app, &server)?), 0, &["not checked"])?;
    drop(app);
    fleet.shutdown().await
}
