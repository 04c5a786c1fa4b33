//! Polls a condition until it is true. On timeout, the error names the condition.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Repeats a check until it returns a value. An error counts as "not yet". On timeout, the last error is returned.
///
/// A slow check, such as one that starts a program, is repeated less often as the wait gets longer.
pub async fn until<T>(
    what: &str,
    timeout: Duration,
    check: impl AsyncFnMut() -> Result<Option<T>>,
) -> Result<T> {
    poll(what, timeout, PAUSE_MAX, check).await
}

/// Like [`until`], but always uses the shortest pause between checks. Use it when you measure how long the wait takes.
pub async fn until_precisely<T>(
    what: &str,
    timeout: Duration,
    check: impl AsyncFnMut() -> Result<Option<T>>,
) -> Result<T> {
    poll(what, timeout, PAUSE_MIN, check).await
}

async fn poll<T>(
    what: &str,
    timeout: Duration,
    pause_max: Duration,
    mut check: impl AsyncFnMut() -> Result<Option<T>>,
) -> Result<T> {
    let start = Instant::now();
    let end = start + timeout;
    let mut last = anyhow!("the condition was never met");
    loop {
        let check_start = Instant::now();
        match tokio::time::timeout_at(end.into(), check()).await {
            Ok(Ok(Some(found))) => return Ok(found),
            Ok(Ok(None)) => {}
            Ok(Err(error)) => last = error,
            Err(_) => last = anyhow!("the check itself timed out").context(last),
        }
        if Instant::now() >= end {
            return Err(last.context(format!("waited {} s for {what}", timeout.as_secs())));
        }
        let pause = pause(check_start.elapsed(), start.elapsed()).min(pause_max);
        tokio::time::sleep(pause).await;
    }
}

/// The pause before the next check. It is nine times the duration of the last check, so that checking takes a tenth of
/// the total time. The pause is capped at a fifth of the time waited so far, but is never below `PAUSE_MIN`.
fn pause(check_took: Duration, waited: Duration) -> Duration {
    (check_took * 9).min(waited / 5).max(PAUSE_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_grows_only_if_the_check_is_slow_and_the_wait_is_long() {
        let ms = Duration::from_millis;
        for (check_took, waited, expected) in
            [(1, 60_000, 20), (100, 100, 20), (100, 1_000, 200), (100, 60_000, 900)]
        {
            assert_eq!(pause(ms(check_took), ms(waited)), ms(expected));
        }
    }

    #[tokio::test]
    async fn until_returns_the_value_or_names_the_unmet_condition() {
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
