//! Polls a condition until it holds, and reports what was missing on timeout.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

/// Between two looks; short beside everything that is waited for.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Looks until there is an answer. An error counts as "not yet" and is told when the patience ends.
pub async fn until<T>(
    what: &str,
    timeout: Duration,
    mut check: impl AsyncFnMut() -> Result<Option<T>>,
) -> Result<T> {
    let end = Instant::now() + timeout;
    let mut last = anyhow!("the condition was never met");
    loop {
        match tokio::time::timeout_at(end.into(), check()).await {
            Ok(Ok(Some(found))) => return Ok(found),
            Ok(Ok(None)) => {}
            Ok(Err(error)) => last = error,
            Err(_) => last = anyhow!("the check itself timed out").context(last),
        }
        if Instant::now() >= end {
            return Err(last.context(format!("waited {} s for {what}", timeout.as_secs())));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_condition_is_met_or_named() {
        let mut checks = 0;
        let met = until("three", Duration::from_secs(5), async || {
            checks += 1;
            Ok((checks == 3).then_some(checks))
        });
        assert_eq!(met.await.unwrap(), 3);
        let never = until::<()>("rain", Duration::from_millis(30), async || Err(anyhow!("sunny")));
        let message = format!("{:#}", never.await.unwrap_err());
        assert!(message.contains("rain") && message.contains("sunny"), "{message}");
    }
}
