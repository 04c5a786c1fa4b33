//! Compares how long reads take over REST and over gRPC. The two protocols are measured alternately, on one node.
//!
//! Each client has one open TLS connection and one call in flight, and decodes every response.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use reeve_client::v1;
use reeve_local::{Fleet, fake_agent, tenants};
use serde_json::Value;

use crate::pairing::{Comparison, Samples, median};

const REGION: &str = "vn";
const TIMEOUT: Duration = Duration::from_secs(120);

/// How much to measure.
#[derive(Clone, Copy, Debug, clap::Parser)]
pub struct Plan {
    /// Number of tenants to create; also the page size of the list call
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub tenants: u32,
    /// Number of rounds; a round measures each read over REST and over gRPC
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    pub rounds: u32,
    /// Number of calls in a round, for each read and protocol
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..))]
    pub calls: u32,
}

/// Returns the name of each read, with its median time over REST and over gRPC, in microseconds.
pub async fn measure(plan: Plan) -> Result<Vec<(&'static str, Comparison)>> {
    let builder = Fleet::builder().nodes(1).regions([""; 0]).direct();
    let fleet = builder.node_env("REEVE_REGISTRY_WEB__PLAIN_HTTP", "false").start().await?;
    let _agents = fake_agent::region(&fleet, REGION, 1).await?;
    let api = fleet.api();
    for number in 0..plan.tenants {
        let slug = format!("clinic-{number}");
        let created =
            tenants::create(api, tenants::order(&slug, &format!("{slug}.example"), REGION, "ehr")).await?;
        tenants::ended(api, &created.id, TIMEOUT).await?;
    }
    let rest = Rest::connect(&fleet).await?;
    let get = v1::GetTenantRequest { tenant: "clinic-0".to_owned(), ..Default::default() };
    let list = v1::ListTenantsRequest { page_size: plan.tenants, ..Default::default() };
    let list_path = format!("/v1/tenants?page_size={}", plan.tenants);

    let mut samples = Samples::default();
    for _ in 0..plan.rounds {
        let by_rest = time(plan, async || rest.get("/v1/tenants/clinic-0").await).await?;
        samples.push("rest get", by_rest);
        let by_grpc = time(plan, async || anyhow::Ok(api.tenants().get_tenant(get.clone()).await?)).await?;
        samples.push("grpc get", by_grpc);
        let by_rest = time(plan, async || rest.get(&list_path).await).await?;
        samples.push("rest list", by_rest);
        let by_grpc =
            time(plan, async || anyhow::Ok(api.tenants().list_tenants(list.clone()).await?)).await?;
        samples.push("grpc list", by_grpc);
    }
    fleet.shutdown().await?;
    Ok(vec![
        ("get one tenant", samples.pair("rest get", "grpc get")?),
        ("list a page", samples.pair("rest list", "grpc list")?),
    ])
}

/// Formats the results of `measure` as a table.
pub fn table(reads: &[(&str, Comparison)]) -> String {
    let mut table = format!("{:<16}{:>12}{:>12}{:>8}  range\n", "median of", "REST", "gRPC", "ratio");
    for (name, times) in reads {
        let Comparison { ours, peer, ratio, range: [least, most], .. } = times;
        table += &format!("{name:<16}{ours:>9.0} µs{peer:>9.0} µs{ratio:>8.2}  {least:.2} to {most:.2}\n");
    }
    table
}

/// The median time of a call, in microseconds.
async fn time<T>(plan: Plan, call: impl AsyncFn() -> Result<T>) -> Result<f64> {
    let mut times = Vec::new();
    for _ in 0..plan.calls {
        let began = Instant::now();
        call().await?;
        times.push(began.elapsed().as_secs_f64() * 1e6);
    }
    Ok(median(&times))
}

struct Rest {
    http: reqwest::Client,
    url: String,
    token: String,
}

impl Rest {
    async fn connect(fleet: &Fleet) -> Result<Rest> {
        let url = format!("https://{}", fleet.node(1)?.web());
        let builder = reeve_storage::http_client::builder(&url.parse()?, &fleet.admin_files().ca, TIMEOUT);
        let http = builder.map_err(anyhow::Error::msg)?.pool_max_idle_per_host(1).no_proxy().build()?;
        let request = v1::CreateApiTokenRequest {
            name: "bench".to_owned(),
            role: v1::Role::Operator.into(),
            ..Default::default()
        };
        let token = fleet.api().identities().create_api_token(request).await?.into_inner().token;
        Ok(Rest { http, url, token })
    }

    async fn get(&self, path: &str) -> Result<Value> {
        let response = self.http.get(format!("{}{path}", self.url)).bearer_auth(&self.token).send().await?;
        ensure!(response.status() == 200, "{path}: {}", response.status());
        Ok(serde_json::from_slice(&response.bytes().await?)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn get_and_list_are_measured_over_rest_and_grpc() {
        let plan = Plan { tenants: 10, rounds: 3, calls: 20 };
        let reads = measure(plan).await.unwrap();
        println!("{}", table(&reads));
        let rounds: Vec<usize> = reads.iter().map(|(_, times)| times.rounds.ratios().len()).collect();
        assert_eq!(rounds, [3, 3]);
    }
}
