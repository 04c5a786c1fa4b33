//! `reeve console`: opens the web console with a single-use sign-in link.

use std::process::{Command, Stdio};
use std::time::Duration;

use clap::Args;
use reeve_client::v1;
use reeve_convert::time::duration as wire_duration;
use serde::Serialize;

use crate::failure::Failure;
use crate::output::{Page, Show, time, to_the_second};
use crate::session::{Session, duration};

/// Open the web console in a browser, signed in as you
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve console\n  reeve console --no-browser --ttl 10m\n\nThe link works once, for whoever opens it first. The command starts a browser only when run from a terminal.\nSet the BROWSER environment variable to choose the browser."
)]
pub struct Console {
    /// Only print the sign-in link
    #[arg(long)]
    no_browser: bool,
    /// How long the link is valid; at most 15m
    #[arg(long, value_parser = duration, default_value = "2m", value_name = "TIME")]
    ttl: Duration,
}

#[derive(Serialize)]
struct Link {
    url: String,
    expire_time: String,
}

impl Show for Link {
    fn page(&self) -> Page {
        Page::from(self.url.as_str())
    }
}

pub async fn run(args: Console, session: &Session) -> Result<(), Failure> {
    let request = session.ask(v1::CreateSignInLinkRequest { ttl: Some(wire_duration(args.ttl)) });
    let created = session.api()?.identities().create_sign_in_link(request).await?.into_inner();
    let link =
        Link { url: format!("{}{}", created.url, created.token), expire_time: time(created.expire_time) };
    let until = to_the_second(&link.expire_time);
    session.print_note(&format!("this link signs you in once, until {until}"));
    session.print(&link)?;
    if !args.no_browser {
        open_browser(&link.url, session);
    }
    Ok(())
}

/// Starts a browser if the session is interactive. If the browser does not start, prints a note instead of failing,
/// because the caller prints the URL and the user can open it by hand.
pub(super) fn open_browser(url: &str, session: &Session) {
    // Open only HTTP(S) URLs. For any other scheme, `open` or `xdg-open` could start a program that is not a browser.
    if !session.is_watched() || !(url.starts_with("https://") || url.starts_with("http://")) {
        return;
    }
    let usual = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
    let program = std::env::var_os("BROWSER").unwrap_or_else(|| usual.into());
    let mut command = Command::new(program);
    command.arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    match command.spawn() {
        Ok(mut browser) => drop(std::thread::spawn(move || browser.wait())),
        Err(_) => session.print_note("no browser could be started; open the link yourself"),
    }
}
