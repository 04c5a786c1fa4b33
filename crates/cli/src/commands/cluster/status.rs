//! `reeve cluster status`: shows the status of each node, once or repeatedly.

use std::fmt::Write;
use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::Args;

use super::node_status::ClusterView;
use super::views::Cluster;
use crate::failure::{Exit, Failure};
use crate::output::Show;
use crate::output::format::OutputFormat;
use crate::session::{Session, duration};

/// Moves the cursor to the top left, and clears the screen.
const CLEAR: &str = "\u{1b}[H\u{1b}[2J";
/// Moves the cursor to the top left.
const HOME: &str = "\u{1b}[H";
/// Clears the rest of the line.
const REST_OF_LINE: &str = "\u{1b}[K";
/// Clears the rest of the screen.
const REST_OF_SCREEN: &str = "\u{1b}[J";

/// Show the health of the registry nodes and any alarms; works without a leader
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve cluster status\n  reeve cluster status --nodes n2.example:7400 -o json\n  reeve cluster status --watch --every 5s"
)]
pub struct Status {
    /// Refresh the status until Ctrl-C
    ///
    /// On a terminal, each update redraws the screen. Otherwise, each update is appended to the output.
    #[arg(long)]
    watch: bool,
    /// Refresh interval
    #[arg(long, value_parser = duration, default_value = "2s", value_name = "TIME", requires = "watch")]
    every: Duration,
}

pub async fn run(args: Status, session: &Session) -> Result<(), Failure> {
    if !args.watch {
        let picture = ClusterView::fetch(session).await?;
        return session.print(&Cluster::from(&picture));
    }
    tokio::select! {
        ended = watch(args.every, session) => ended,
        // Ctrl-C is the normal way to end `--watch`.
        _ = tokio::signal::ctrl_c() => Ok(()),
    }
}

async fn watch(every: Duration, session: &Session) -> Result<(), Failure> {
    let mut page = WatchOutput::of(session);
    loop {
        let block = match ClusterView::fetch(session).await {
            Ok(picture) => page.block(&Cluster::from(&picture), session)?,
            // Keep watching until a node responds again.
            Err(failure) if failure.exit == Exit::Unavailable => page.failed(&failure, session),
            Err(failure) => return Err(failure),
        };
        if !session.put(&block)? {
            return Ok(());
        }
        tokio::time::sleep(every).await;
    }
}

/// How `--watch` prints each update.
enum WatchOutput {
    /// Each update redraws the terminal. `is_drawn` is false until the first update.
    Screen {
        is_drawn: bool,
    },
    Blocks {
        is_begun: bool,
    },
    /// One object per line.
    Json,
    /// One document per update.
    Yaml,
}

impl WatchOutput {
    fn of(session: &Session) -> WatchOutput {
        match session.form() {
            OutputFormat::Json | OutputFormat::Jsonl => WatchOutput::Json,
            OutputFormat::Yaml => WatchOutput::Yaml,
            OutputFormat::Table | OutputFormat::Wide | OutputFormat::Name | OutputFormat::Env
                if io::stdout().is_terminal() =>
            {
                WatchOutput::Screen { is_drawn: false }
            }
            OutputFormat::Table | OutputFormat::Wide | OutputFormat::Name | OutputFormat::Env => {
                WatchOutput::Blocks { is_begun: false }
            }
        }
    }

    fn block(&mut self, cluster: &Cluster, session: &Session) -> Result<String, Failure> {
        Ok(match self {
            WatchOutput::Json => cluster.lines().join("\n") + "\n",
            WatchOutput::Yaml => format!("---\n{}\n", cluster.yaml()?),
            WatchOutput::Screen { .. } | WatchOutput::Blocks { .. } => {
                let text = cluster.page().shown(&session.page_options())?;
                self.text(&text, &now())
            }
        })
    }

    /// Formats an error as an update. With JSON or YAML output, the error goes to standard error instead.
    fn failed(&mut self, failure: &Failure, session: &Session) -> String {
        match self {
            WatchOutput::Json | WatchOutput::Yaml => {
                session.print_warning(&format!("error: {failure}"));
                String::new()
            }
            WatchOutput::Screen { .. } | WatchOutput::Blocks { .. } => {
                self.text(&format!("error: {failure}"), &now())
            }
        }
    }

    fn text(&mut self, text: &str, now: &str) -> String {
        match self {
            WatchOutput::Screen { is_drawn } => {
                let mut drawn = String::from(if *is_drawn { HOME } else { CLEAR });
                *is_drawn = true;
                for line in format!("{now}, until Ctrl-C\n\n{text}").lines() {
                    // Writing to a string cannot fail.
                    let _ = writeln!(drawn, "{line}{REST_OF_LINE}");
                }
                drawn + REST_OF_SCREEN
            }
            WatchOutput::Blocks { is_begun } => {
                let between = if *is_begun { "\n" } else { "" };
                *is_begun = true;
                format!("{between}{now}\n\n{text}\n")
            }
            WatchOutput::Json | WatchOutput::Yaml => String::new(),
        }
    }
}

fn now() -> String {
    let now = jiff::Timestamp::now();
    now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_is_redrawn_in_place_without_leftovers() {
        let mut screen = WatchOutput::Screen { is_drawn: false };
        let first = screen.text("one\ntwo", "now");
        assert_eq!(
            first,
            format!(
                "{CLEAR}now, until Ctrl-C{REST_OF_LINE}\n{REST_OF_LINE}\none{REST_OF_LINE}\ntwo{REST_OF_LINE}\n{REST_OF_SCREEN}"
            )
        );
        let second = screen.text("one", "later");
        assert!(second.starts_with(HOME) && !second.starts_with(CLEAR), "{second:?}");
        assert!(second.ends_with(&format!("one{REST_OF_LINE}\n{REST_OF_SCREEN}")), "{second:?}");
    }

    #[test]
    fn without_a_terminal_updates_are_appended_without_control_characters() {
        let mut blocks = WatchOutput::Blocks { is_begun: false };
        assert_eq!(blocks.text("one", "now"), "now\n\none\n");
        assert_eq!(blocks.text("two", "later"), "\nlater\n\ntwo\n");
    }
}
