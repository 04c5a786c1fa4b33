//! `make bench-console`: times the console's tenant list on two separate registry nodes. One node has 100 tenants, and
//! the other has many more.
//!
//! Requests alternate between the two nodes, so that both are measured under the same machine load. Each request opens
//! its own connection.

#[path = "reeve-bench/tenant_copies.rs"]
mod tenant_copies;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use reeve_local::console::Console;
use reeve_local::{Binaries, Fleet, fake_agent, registry_program, tenants};

const FEW: usize = 100;
const GROUPS: usize = 4;
const REGION: &str = "vn";
/// The pages to time. The first is the plain list. The last searches for one tenant among many with similar names.
const PAGES: [&str; 5] = [
    "/tenants",
    "/tenants?sort=newest",
    "/tenants?state=active&region=vn&sort=name",
    "/tenants?q=clinic",
    "/tenants?q=clinic-77.example",
];

/// Time the console's tenant list with 100 tenants and with many more.
#[derive(Debug, Parser)]
struct Args {
    /// The larger number of tenants
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(100..))]
    tenants: u32,
    /// Number of requests for each page on each node
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    requests: u32,
}

#[tokio::main]
async fn main() -> Result<()> {
    // Ignore the result. The call fails only if a crypto provider is already installed.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let args = Args::parse();
    let (few, many) = (fleet(FEW).await?, fleet(args.tenants as usize).await?);
    let consoles = [
        Console::sign_in(few.node(1)?, few.admin()).await?,
        Console::sign_in(many.node(1)?, many.admin()).await?,
    ];
    let first = time(&consoles[1], PAGES[0]).await?;
    println!("The first request builds the index of {} tenants: {first:.1?}\n", args.tenants);
    println!("{:<44}{FEW:>12}{:>12}{:>8}", "median time of", args.tenants, "ratio");
    for page in PAGES {
        let mut times = [Vec::new(), Vec::new()];
        for _ in 0..args.requests {
            for (console, times) in consoles.iter().zip(&mut times) {
                times.push(time(console, page).await?);
            }
        }
        let [with_few, with_many] = times.map(|mut times| {
            times.sort();
            times[times.len() / 2].as_secs_f64() * 1e3
        });
        println!("{page:<44}{with_few:>9.2} ms{with_many:>9.2} ms{:>8.2}", with_many / with_few);
    }
    few.shutdown().await?;
    many.shutdown().await
}

/// Starts a fleet of one node without PostgreSQL. The first tenant is created through the API, and the other tenants
/// are copies of it.
async fn fleet(count: usize) -> Result<Fleet> {
    let binaries = Binaries { registry: registry_program()?, agent: Default::default() };
    let no_regions: [&str; 0] = [];
    let fleet = Fleet::builder().nodes(1).regions(no_regions).binaries(binaries).direct().start().await?;
    let agents = fake_agent::region(&fleet, REGION, GROUPS).await?;
    let order = tenants::order(&tenant_copies::slug(0), &tenant_copies::domain(0), REGION, "ehr");
    let operation = tenants::create(fleet.api(), order).await?;
    tenants::ended(fleet.api(), &operation.id, Duration::from_secs(60)).await?;
    drop(agents);
    tenant_copies::add(&fleet, 1, count).await?;
    fleet.wait_whole().await?;
    Ok(fleet)
}

async fn time(console: &Console, page: &str) -> Result<Duration> {
    let began = Instant::now();
    let response = console.get(page).await?;
    let took = began.elapsed();
    ensure!(response.body().contains("href=\"/tenants/clinic-"), "{page} lists no tenant: {response:?}");
    Ok(took)
}
