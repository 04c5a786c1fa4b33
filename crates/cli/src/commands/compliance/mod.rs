//! `reeve compliance`: evidence for auditors.

mod views;

use std::path::{Path, PathBuf};

use askama::Template;
use clap::{Args, Subcommand};
use reeve_client::v1;

use self::views::{GENERATOR, Report};
use crate::failure::{Exit, Failure};
use crate::files;
use crate::session::Session;

#[derive(Debug, Args)]
pub struct Compliance {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Check TLS, encryption, isolation, backups, keys, data locations and access
    ///
    /// The exit code is 10 if any check fails or cannot be made.
    #[command(
        after_help = "Examples:\n  reeve compliance report\n  reeve compliance report cho-ray --html cho-ray.html\n  reeve compliance report --days 365 -o json > report.json"
    )]
    Report(ReportArgs),
}

#[derive(Debug, Args)]
struct ReportArgs {
    /// The tenant's slug or id [default: every tenant]
    tenant: Option<String>,
    /// List the identities that had access in the last DAYS days
    #[arg(long, value_name = "DAYS", default_value_t = 90, value_parser = clap::value_parser!(u32).range(1..=3_660))]
    days: u32,
    /// Also write the report as a printable HTML page
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

pub async fn run(compliance: Compliance, session: &Session) -> Result<(), Failure> {
    let Verb::Report(args) = compliance.verb;
    if args.tenant.as_deref() == Some("") {
        return Err(Failure::usage(
            "the tenant argument is empty",
            "name a tenant, or omit the argument to check every tenant",
        ));
    }
    let report = fetch(args.tenant.unwrap_or_default(), args.days, session).await?;
    if let Some(path) = &args.html {
        write_page(path, &report)
            .map_err(|why| Failure::error(format!("cannot write {}", path.display()), why.to_string()))?;
    }
    session.print(&report)?;
    match report.totals.failed + report.totals.not_checked {
        0 => Ok(()),
        _ => Err(Failure::new(Exit::Found, "not every line of the report passed", report.totals.to_string())
            .fix("docs/compliance.md explains each line")),
    }
}

async fn fetch(tenant: String, access_days: u32, session: &Session) -> Result<Report, Failure> {
    let mut request =
        v1::GetComplianceReportRequest { tenant, access_days, page_size: 1_000, ..Default::default() };
    let mut client = session.api()?.compliance();
    let mut all = client.get_compliance_report(session.ask(request.clone())).await?.into_inner();
    request.page_token = std::mem::take(&mut all.next_page_token);
    while !request.page_token.is_empty() {
        let page = client.get_compliance_report(session.ask(request.clone())).await?.into_inner();
        all.tenants.extend(page.tenants);
        request.page_token = page.next_page_token;
    }
    Ok(Report::from(all))
}

fn write_page(path: &Path, report: &Report) -> std::io::Result<()> {
    files::ensure_replaceable(path, "a compliance report", |content| {
        String::from_utf8_lossy(content).contains(GENERATOR)
    })?;
    files::write_secret(path, report.render().map_err(std::io::Error::other)?)
}
