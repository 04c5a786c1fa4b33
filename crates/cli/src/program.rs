//! Sets up logging and the Tokio runtime, and runs the command.
//!
//! This code is in the library, and not in `main.rs`, to shorten the build. An `async fn` is compiled in the crate that
//! polls it, so a `main.rs` that ran the futures would compile most of the program again.

use std::process::ExitCode;
use std::time::Duration;

/// How long the program waits for blocking tasks after the command has finished. DNS lookups are blocking tasks.
/// Without this limit, a slow lookup for a node that no longer exists could keep the program running past `--timeout`.
const BLOCKING_WORK_TIMEOUT: Duration = Duration::from_millis(500);

pub fn main() -> std::io::Result<ExitCode> {
    // This fails only if a crypto provider is already installed.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    start_logs();
    let runtime = tokio::runtime::Runtime::new()?;
    let code = runtime.block_on(crate::app::run(std::env::args_os()));
    runtime.shutdown_timeout(BLOCKING_WORK_TIMEOUT);
    Ok(code)
}

/// Sends logs to standard error. Only errors are logged, unless `REEVE_LOG` selects more.
fn start_logs() {
    let filter = tracing_subscriber::EnvFilter::try_from_env("REEVE_LOG")
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("error"));
    let logs =
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_ansi(false);
    // This fails only if logging has already been started.
    let _ = logs.try_init();
}
