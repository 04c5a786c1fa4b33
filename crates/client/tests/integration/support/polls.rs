//! Helpers for tests that cancel a future at each of its await points.

use std::{
    future::{Future, poll_fn},
    num::NonZeroU32,
    pin::pin,
    task::Poll,
};

use anyhow::Result;
use aws_lc_rs::{digest, hmac, pbkdf2};
use base64::{Engine, engine::general_purpose::STANDARD};

/// The SCRAM iteration count. sqlx yields after every five iterations, so the usual 4,096 would add about 800
/// cancellation points.
const ROUNDS: NonZeroU32 = NonZeroU32::MIN.saturating_add(19);

/// Polls a future at most `times` times, and drops it. Returns `None` if it did not complete.
pub async fn cancelled_after<T>(times: usize, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    let mut left = times;
    poll_fn(|context| {
        if left == 0 {
            return Poll::Ready(None);
        }
        left -= 1;
        match future.as_mut().poll(context) {
            Poll::Ready(value) => Poll::Ready(Some(value)),
            // Return now, instead of waiting for a wake-up after the last poll.
            Poll::Pending if left == 0 => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}

/// Runs a future to completion, and counts how often it returned `Pending`.
pub async fn awaits<T>(future: impl Future<Output = Result<T>>) -> Result<usize> {
    let mut future = pin!(future);
    let mut count = 0;
    let ended = poll_fn(|context| {
        let polled = future.as_mut().poll(context);
        count += usize::from(polled.is_pending());
        polled
    });
    ended.await?;
    Ok(count)
}

/// A SCRAM verifier for the password. It uses few iterations, so that a login has few await points.
pub fn verifier(password: &str) -> String {
    let (salt, mut salted) = (b"as good as any", [0; 32]);
    let password = password.as_bytes();
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ROUNDS, salt, password, &mut salted);
    let key = |of: &str| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &salted), of.as_bytes());
    let stored = digest::digest(&digest::SHA256, key("Client Key").as_ref());
    let [salt, stored, server] =
        [&salt[..], stored.as_ref(), key("Server Key").as_ref()].map(|part| STANDARD.encode(part));
    format!("SCRAM-SHA-256${ROUNDS}:{salt}${stored}:{server}")
}
