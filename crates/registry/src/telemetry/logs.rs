//! Sets up logging to standard error, as text or as JSON.

use tracing_subscriber::EnvFilter;

use crate::config::{LogFormat, Logs};

/// Starts logging for the whole process; a second call changes nothing.
pub fn init(logs: &Logs) -> Result<(), tracing_subscriber::filter::ParseError> {
    let filter = EnvFilter::builder().parse(&logs.filter)?;
    let lines = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    // This fails only if logging was already started, as in a test. The existing subscriber then stays.
    let _ = match logs.format {
        LogFormat::Json => lines.json().flatten_event(true).try_init(),
        LogFormat::Text => lines.with_ansi(false).try_init(),
    };
    Ok(())
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    /// Without the filter, the `raft_log` crate would print a line for every flush once the Raft log spans more than
    /// one file.
    #[test]
    fn the_default_filter_hides_info_lines_from_the_raft_log_crate() {
        let filter = EnvFilter::builder().parse(Logs::default().filter).unwrap();
        let lines = tracing_subscriber::fmt().with_env_filter(filter).finish();
        tracing::subscriber::with_default(lines, || {
            assert!(
                !tracing::enabled!(target: "raft_log::raft_log::state_machine::payload_cache", Level::INFO)
            );
            assert!(tracing::enabled!(target: "raft_log::raft_log", Level::WARN));
            assert!(tracing::enabled!(target: "reeve_consensus", Level::INFO));
        });
    }
}
