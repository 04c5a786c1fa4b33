//! `reeve resolve`: shows which database a request is routed to, and why.

pub(crate) mod views;

use clap::Args;
use reeve_client::v1;

use self::views::ResolveResult;
use crate::failure::Failure;
use crate::session::{Colour, Session};

/// Find the database that a request goes to
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve resolve cho-ray.example\n  reeve resolve cho-ray --explain\n  reeve resolve --header 'X-Tenant: cho-ray'\n  reeve resolve 'subject:https://id.example|ann' -o json"
)]
#[group(skip)]
pub struct Resolve {
    /// A domain, a URL, a slug, or KIND:VALUE
    ///
    /// KIND is domain, slug, header or subject.
    #[arg(required_unless_present = "header", conflicts_with = "header")]
    target: Option<String>,
    /// A header of the request
    #[arg(long, value_name = "NAME: VALUE")]
    header: Option<String>,
    /// Show which routing rules were tried
    #[arg(long)]
    explain: bool,
    /// The network that the addresses must be reachable from
    #[arg(long, default_value = "", hide_default_value = true, value_name = "NAME")]
    network: String,
}

pub async fn run(resolve: Resolve, session: &Session) -> Result<(), Failure> {
    let text = match (resolve.header, resolve.target) {
        (Some(header), _) => format!("header:{header}"),
        (None, target) => target.unwrap_or_default(),
    };
    let selector = crate::args::claim::selector(&text)?;
    let request = v1::ResolveRequest {
        claim: Some(reeve_convert::claim(selector.claim())),
        network: resolve.network,
        explain: resolve.explain,
        ..Default::default()
    };
    let answer = session.api()?.resolver().resolve(session.ask(request)).await;
    let answer = answer.map_err(|status| {
        let mut metadata = reeve_proto::error::info(&status).metadata;
        if metadata.contains_key("stale") {
            warn_stale(session, None);
        }
        let explanation = metadata.remove("explanation");
        if let Some(explanation) = explanation.filter(|explanation| !explanation.is_empty()) {
            session.print_note(&explanation);
        }
        Failure::from(status)
    })?;
    let resolved = ResolveResult::of(answer.into_inner());
    if resolved.freshness.stale {
        warn_stale(session, resolved.freshness.staleness_ms);
    }
    session.print(&resolved)
}

fn warn_stale(session: &Session, age_ms: Option<u64>) {
    let age = match age_ms {
        Some(ms) => format!("up to {} s old", ms.div_ceil(1000)),
        None => "out of date".to_owned(),
    };
    session.print_warning(&format!(
        "{} the node that answered has no quorum, so this answer may be {age}; see `reeve cluster status`",
        session.paint(Colour::Yellow, "warning:")
    ));
}
