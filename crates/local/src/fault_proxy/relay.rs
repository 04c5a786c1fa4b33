//! Copies one connection's bytes in both directions, applying the proxy's current mode.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::{FaultState, ProxyMode};

const CHUNK_BYTES: usize = 16 * 1024;
/// The number of chunks buffered per direction. When a delayed link fills this buffer, it stops reading from the
/// sender.
const CHUNKS_MAX: usize = 256;

#[derive(Clone, Copy)]
enum Direction {
    Forth,
    Back,
}

/// A socket failed, or the link was cut.
struct ConnectionLost;

/// The bytes of one read, and the time at which to forward them.
struct Chunk {
    due: Instant,
    bytes: Vec<u8>,
}

impl Direction {
    fn loses(self, mode: ProxyMode) -> bool {
        matches!(
            (self, mode),
            (Direction::Forth, ProxyMode::DropForth) | (Direction::Back, ProxyMode::DropBack)
        )
    }
}

/// Makes the socket close with a TCP reset instead of a FIN.
pub(super) fn reset(stream: &TcpStream) {
    // This fails only if the socket is already closed.
    stream.set_zero_linger().ok();
}

/// Forwards bytes in both directions. Returns when both directions reach EOF, a socket fails, or the link is cut.
pub(super) async fn both(mut caller: TcpStream, mut callee: TcpStream, weather: watch::Receiver<FaultState>) {
    for stream in [&caller, &callee] {
        // A failure here only affects latency.
        stream.set_nodelay(true).ok();
    }
    let ended = {
        let (caller_read, caller_write) = caller.split();
        let (callee_read, callee_write) = callee.split();
        let forth = carry(caller_read, callee_write, Direction::Forth, weather.clone());
        let back = carry(callee_read, caller_write, Direction::Back, weather.clone());
        let relayed = async { tokio::try_join!(forth, back).map(drop) };
        tokio::select! {
            ended = relayed => Some(ended),
            () = stranding(weather) => None,
        }
    };
    if ended.is_none() {
        swallow(&mut caller, &mut callee).await;
    }
    if !matches!(ended, Some(Ok(()))) {
        reset(&caller);
        reset(&callee);
    }
}

/// Completes at the next call to `FaultProxy::strand`, which makes open connections silently drop their data. Never
/// completes if the proxy is dropped first.
async fn stranding(mut weather: watch::Receiver<FaultState>) {
    let born = weather.borrow().stranded;
    if weather.wait_for(|now| now.stranded > born).await.is_err() {
        std::future::pending().await
    }
}

/// Discards data from both ends until one of them closes.
async fn swallow(caller: &mut TcpStream, callee: &mut TcpStream) {
    let (mut one, mut other) = (tokio::io::sink(), tokio::io::sink());
    tokio::select! {
        // An error ends the connection just like EOF.
        _ = tokio::io::copy(caller, &mut one) => {}
        _ = tokio::io::copy(callee, &mut other) => {}
    }
}

async fn carry(
    from: ReadHalf<'_>,
    to: WriteHalf<'_>,
    way: Direction,
    weather: watch::Receiver<FaultState>,
) -> Result<(), ConnectionLost> {
    let (queue, queued) = mpsc::channel(CHUNKS_MAX);
    tokio::try_join!(read(from, queue, way, weather.clone()), write(to, queued, weather))?;
    Ok(())
}

async fn read(
    mut from: ReadHalf<'_>,
    queue: mpsc::Sender<Chunk>,
    way: Direction,
    mut weather: watch::Receiver<FaultState>,
) -> Result<(), ConnectionLost> {
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut has_lost = false;
    loop {
        let now = weather.borrow_and_update().mode;
        let loses = way.loses(now);
        if now == ProxyMode::Cut || has_lost && !loses {
            return Err(ConnectionLost);
        }
        let count = tokio::select! {
            // Check for a mode change first. If the link is frozen and the sender then closes its socket, the other
            // end must not see the connection close.
            biased;
            changed = weather.changed() => {
                changed.map_err(|_| ConnectionLost)?;
                continue;
            }
            count = from.read(&mut buffer), if now != ProxyMode::Freeze => count.map_err(|_| ConnectionLost)?,
        };
        if count == 0 {
            return Ok(());
        }
        if loses {
            has_lost = true;
            continue;
        }
        let delay = match now {
            ProxyMode::Delay(delay) | ProxyMode::Slow { delay, .. } => delay,
            ProxyMode::Stutter { percent, pause } if rand::random_range(0..100) < percent => pause,
            _ => Duration::ZERO,
        };
        let chunk = Chunk { due: Instant::now() + delay, bytes: buffer[..count].to_vec() };
        queue.send(chunk).await.map_err(|_| ConnectionLost)?;
    }
}

async fn write(
    mut to: WriteHalf<'_>,
    mut queued: mpsc::Receiver<Chunk>,
    mut weather: watch::Receiver<FaultState>,
) -> Result<(), ConnectionLost> {
    let mut free_at = Instant::now();
    while let Some(mut chunk) = queued.recv().await {
        let mode = weather.borrow().mode;
        if let ProxyMode::Slow { bytes_per_second, .. } = mode {
            let takes = Duration::from_secs(chunk.bytes.len() as u64) / bytes_per_second;
            free_at = free_at.max(chunk.due) + takes;
            chunk.due = free_at;
        }
        // Do not sleep if the chunk is already due. The timer has a resolution of 1 ms, so sleeping would delay every
        // chunk.
        if chunk.due > Instant::now() {
            tokio::time::sleep_until(chunk.due).await;
        }
        while weather.borrow_and_update().mode == ProxyMode::Freeze {
            weather.changed().await.map_err(|_| ConnectionLost)?;
            free_at = Instant::now();
        }
        if weather.borrow().mode == ProxyMode::Cut {
            return Err(ConnectionLost);
        }
        to.write_all(&chunk.bytes).await.map_err(|_| ConnectionLost)?;
    }
    to.shutdown().await.map_err(|_| ConnectionLost)
}
