//! Multiplexes byte streams and messages over one connection, between `reeve rollout exec` and an agent.
//!
//! A frame consists of a kind (1 byte), a stream id and a payload length (4 bytes each, big-endian), and the payload.
//! Only one side opens streams. Each stream has its own flow-control window, so a stream that is not being read does
//! not block other streams.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, DuplexStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The maximum payload size of a message or data frame.
pub const FRAME_BYTES_MAX: usize = 64 << 10;
/// The maximum number of unacknowledged data frames per stream.
const WINDOW: usize = 32;
const STREAMS_MAX: usize = 64;
const PING_EVERY: Duration = Duration::from_secs(5);
const SILENCE_MAX: Duration = Duration::from_secs(60);

const OPEN: u8 = 1;
const DATA: u8 = 2;
const ACK: u8 = 3;
const CLOSE: u8 = 4;
const MESSAGE: u8 = 5;
const PING: u8 = 6;

/// One end of a tunnel. Dropping it closes the connection and every stream.
pub struct Tunnel {
    shared: Shared,
    events: mpsc::Receiver<Event>,
    last_id: u32,
    _tasks: JoinSet<()>,
}

/// A stream that the other end has opened, or a message that it has sent.
#[derive(Debug)]
pub enum Event {
    Stream(DuplexStream),
    Message(Vec<u8>),
}

#[derive(Clone)]
struct Shared {
    outgoing: mpsc::Sender<Vec<u8>>,
    routes: Arc<Mutex<HashMap<u32, Route>>>,
}

struct Route {
    incoming: mpsc::Sender<Vec<u8>>,
    window: Arc<Semaphore>,
}

impl Tunnel {
    pub fn new(connection: impl AsyncRead + AsyncWrite + Send + 'static) -> Tunnel {
        let (reader, writer) = tokio::io::split(connection);
        let (outgoing, frames) = mpsc::channel(WINDOW);
        let (received, events) = mpsc::channel(WINDOW);
        let shared = Shared { outgoing, routes: Arc::default() };
        let (mut tasks, receiver) = (JoinSet::new(), shared.clone());
        // If either task fails, the event stream ends.
        tasks.spawn(async move { drop(write_frames(writer, frames).await) });
        tasks.spawn(async move {
            drop(receiver.read_frames(BufReader::new(reader), received).await);
            receiver.routes.lock().clear();
        });
        Tunnel { shared, events, last_id: 0, _tasks: tasks }
    }

    /// Opens a stream. Returns `None` if too many streams are open.
    pub async fn open(&mut self) -> Option<DuplexStream> {
        self.last_id = self.last_id.wrapping_add(1);
        let stream = self.shared.attach(self.last_id)?;
        self.shared.send(OPEN, self.last_id, &[]).await;
        Some(stream)
    }

    /// Queues a message of at most [`FRAME_BYTES_MAX`] bytes. Dropping this `Tunnel` may discard queued messages.
    /// After your final message, wait for the other end to close the tunnel.
    pub async fn send(&self, message: &[u8]) {
        self.shared.send(MESSAGE, 0, message).await;
    }

    /// The next event; `None` once the connection has ended or has been silent for a minute.
    pub async fn recv(&mut self) -> Option<Event> {
        self.events.recv().await
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.shared.routes.lock().clear();
    }
}

impl Shared {
    async fn send(&self, kind: u8, id: u32, payload: &[u8]) {
        // Ignore the error: if the connection has ended, the reading task reports that.
        let _ = self.outgoing.send(frame(kind, id, payload)).await;
    }

    async fn read_frames(
        &self,
        mut reader: impl AsyncRead + Unpin,
        events: mpsc::Sender<Event>,
    ) -> io::Result<()> {
        loop {
            let (kind, id, payload) = timeout(SILENCE_MAX, read_frame(&mut reader)).await??;
            let event = match kind {
                OPEN => self.attach(id).map(Event::Stream),
                MESSAGE => Some(Event::Message(payload)),
                _ => self.route(kind, id, payload).map(|()| None)?,
            };
            match event {
                Some(event) => events.send(event).await.map_err(|_| io::ErrorKind::BrokenPipe)?,
                None if kind == OPEN => self.send(CLOSE, id, &[]).await,
                None => {}
            }
        }
    }

    fn route(&self, kind: u8, id: u32, payload: Vec<u8>) -> io::Result<()> {
        let mut routes = self.routes.lock();
        match (kind, routes.get(&id)) {
            (DATA, Some(route)) => route
                .incoming
                .try_send(payload)
                .map_err(|_| invalid("the peer exceeded a stream's flow-control window"))?,
            (ACK, Some(route)) => route.window.add_permits(1),
            (CLOSE, _) => drop(routes.remove(&id)),
            // Ignore pings, and frames for a stream that this end has already closed.
            (DATA | ACK | PING, _) => {}
            _ => return Err(invalid("a frame is of an unknown kind")),
        }
        Ok(())
    }

    fn attach(&self, id: u32) -> Option<DuplexStream> {
        let (incoming, frames) = mpsc::channel(WINDOW);
        let window = Arc::new(Semaphore::new(WINDOW));
        let mut routes = self.routes.lock();
        if routes.len() >= STREAMS_MAX || routes.contains_key(&id) {
            return None;
        }
        let (theirs, ours) = tokio::io::duplex(FRAME_BYTES_MAX);
        tokio::spawn(self.clone().pump(id, ours, frames, window.clone()));
        routes.insert(id, Route { incoming, window });
        Some(theirs)
    }

    /// Copies one stream's data in both directions. When either end closes the stream, forwards that end's remaining
    /// bytes and returns.
    async fn pump(
        self,
        id: u32,
        local: DuplexStream,
        mut frames: mpsc::Receiver<Vec<u8>>,
        window: Arc<Semaphore>,
    ) {
        let (mut reader, mut writer) = tokio::io::split(local);
        let outward = async {
            let mut buffer = vec![0; FRAME_BYTES_MAX];
            while let Ok(length @ 1..) = reader.read(&mut buffer).await {
                if let Ok(permit) = window.acquire().await {
                    permit.forget();
                }
                self.send(DATA, id, &buffer[..length]).await;
            }
            self.send(CLOSE, id, &[]).await;
        };
        let inward = async {
            while let Some(payload) = frames.recv().await {
                // Ignore a write error: the local side may have stopped reading but still have bytes to send.
                let _ = writer.write_all(&payload).await;
                self.send(ACK, id, &[]).await;
            }
        };
        tokio::select! {
            () = outward => {}
            () = inward => {}
        }
        self.routes.lock().remove(&id);
    }
}

async fn write_frames(
    mut writer: impl AsyncWrite + Unpin,
    mut frames: mpsc::Receiver<Vec<u8>>,
) -> io::Result<()> {
    loop {
        let next = timeout(PING_EVERY, frames.recv()).await;
        let Some(bytes) = next.unwrap_or_else(|_| Some(frame(PING, 0, &[]))) else {
            return Ok(());
        };
        writer.write_all(&bytes).await?;
        writer.flush().await?;
    }
}

fn frame(kind: u8, id: u32, payload: &[u8]) -> Vec<u8> {
    let length = payload.len() as u32;
    [&[kind][..], &id.to_be_bytes(), &length.to_be_bytes(), payload].concat()
}

async fn read_frame(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<(u8, u32, Vec<u8>)> {
    let (kind, id) = (reader.read_u8().await?, reader.read_u32().await?);
    let length = reader.read_u32().await? as usize;
    if length > FRAME_BYTES_MAX {
        return Err(invalid("a frame is too long"));
    }
    let mut payload = vec![0; length];
    reader.read_exact(&mut payload).await?;
    Ok((kind, id, payload))
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair() -> (Tunnel, Tunnel) {
        let (near, far) = tokio::io::duplex(1_000);
        (Tunnel::new(near), Tunnel::new(far))
    }

    async fn stream(near: &mut Tunnel, far: &mut Tunnel) -> (DuplexStream, DuplexStream) {
        let opened = near.open().await.unwrap();
        match far.recv().await {
            Some(Event::Stream(accepted)) => (opened, accepted),
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn unread_stream_keeps_its_data_and_does_not_block_other_streams() {
        let (mut near, mut far) = pair();
        let (mut stalled, mut unread) = stream(&mut near, &mut far).await;
        let sent: Vec<u8> = (0..3 * WINDOW * FRAME_BYTES_MAX).map(|at| (at % 251) as u8).collect();
        let copy = sent.clone();
        let writing = tokio::spawn(async move { stalled.write_all(&copy).await });
        let (mut asking, mut answering) = stream(&mut near, &mut far).await;
        for round in 0..200 {
            asking.write_u32(round).await.unwrap();
            let asked = answering.read_u32().await.unwrap();
            answering.write_u32(asked).await.unwrap();
            assert_eq!(asking.read_u32().await.unwrap(), round);
        }
        assert!(!writing.is_finished());
        let mut received = Vec::new();
        unread.read_to_end(&mut received).await.unwrap();
        assert!(received == sent, "{} of {} bytes", received.len(), sent.len());
    }

    #[tokio::test]
    async fn dropping_one_end_closes_the_connection_and_all_streams() {
        let (mut near, mut far) = pair();
        let mut streams = Vec::new();
        for _ in 0..STREAMS_MAX {
            streams.push(stream(&mut near, &mut far).await);
        }
        assert!(near.open().await.is_none());
        far.send(b"hello").await;
        assert!(matches!(near.recv().await, Some(Event::Message(text)) if text == b"hello"));
        drop(near);
        assert!(far.recv().await.is_none());
        for (opened, accepted) in &mut streams {
            assert!(opened.read_u8().await.is_err() && accepted.read_u8().await.is_err());
        }
    }

    #[tokio::test]
    async fn protocol_violation_ends_the_connection() {
        let too_long = [&[DATA, 0, 0, 0, 1][..], &u32::MAX.to_be_bytes()].concat();
        let flood = frame(DATA, 1, &vec![0; FRAME_BYTES_MAX]).repeat(WINDOW + 4);
        for bytes in [frame(99, 1, b""), too_long, [frame(OPEN, 1, b""), flood].concat()] {
            let (mut raw, far) = tokio::io::duplex(bytes.len());
            let mut tunnel = Tunnel::new(far);
            raw.write_all(&bytes).await.unwrap();
            let mut held = Vec::new();
            let ending = async {
                while let Some(event) = tunnel.recv().await {
                    held.push(event);
                }
            };
            assert!(timeout(SILENCE_MAX / 2, ending).await.is_ok());
        }
    }
}
