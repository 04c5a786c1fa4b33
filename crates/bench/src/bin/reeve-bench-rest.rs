//! `make bench-rest`: times reads over REST and over gRPC.

use clap::Parser;
use reeve_bench::rest;

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    print!("{}", rest::table(&rest::measure(rest::Plan::parse()).await?));
    Ok(())
}
