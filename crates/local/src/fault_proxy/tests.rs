//! Tests of the fault proxy's modes.

use std::time::Instant;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

/// Starts an echo server, and returns a proxy in front of it.
async fn echo() -> FaultProxy {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (mut read, mut write) = stream.split();
                tokio::io::copy(&mut read, &mut write).await.ok();
            });
        }
    });
    FaultProxy::open("a->b", 0, target).await.unwrap()
}

async fn call(stream: &mut TcpStream) -> std::io::Result<()> {
    stream.write_all(b"ping").await?;
    let mut received = [0; 4];
    stream.read_exact(&mut received).await?;
    assert_eq!(&received, b"ping");
    Ok(())
}

async fn is_silent(stream: &mut TcpStream) -> bool {
    tokio::time::timeout(Duration::from_millis(100), call(stream)).await.is_err()
}

#[tokio::test]
async fn cut_resets_open_and_new_connections() {
    let hop = echo().await;
    let mut stream = TcpStream::connect(hop.address()).await.unwrap();
    call(&mut stream).await.unwrap();
    hop.set(ProxyMode::Cut);
    assert!(call(&mut stream).await.is_err());
    if let Ok(mut late) = TcpStream::connect(hop.address()).await {
        assert!(call(&mut late).await.is_err());
    }
    hop.set(ProxyMode::Pass);
    call(&mut TcpStream::connect(hop.address()).await.unwrap()).await.unwrap();
}

#[tokio::test]
async fn frozen_link_delivers_its_bytes_later() {
    let hop = echo().await;
    let mut stream = TcpStream::connect(hop.address()).await.unwrap();
    call(&mut stream).await.unwrap();
    hop.set(ProxyMode::Freeze);
    assert!(is_silent(&mut stream).await);
    let mut late = TcpStream::connect(hop.address()).await.unwrap();
    assert!(is_silent(&mut late).await);
    hop.set(ProxyMode::Pass);
    let mut received = [0; 4];
    stream.read_exact(&mut received).await.unwrap();
    late.read_exact(&mut received).await.unwrap();
    assert_eq!(&received, b"ping");
}

#[tokio::test]
async fn delayed_link_delivers_all_bytes_late() {
    let hop = echo().await;
    hop.set(ProxyMode::Delay(Duration::from_millis(60)));
    let mut stream = TcpStream::connect(hop.address()).await.unwrap();
    let begun = Instant::now();
    call(&mut stream).await.unwrap();
    assert!(begun.elapsed() >= Duration::from_millis(120), "{:?}", begun.elapsed());
}

#[tokio::test]
async fn connection_that_lost_bytes_is_reset_when_the_proxy_stops_dropping() {
    let hop = echo().await;
    let mut stream = TcpStream::connect(hop.address()).await.unwrap();
    call(&mut stream).await.unwrap();
    hop.set(ProxyMode::DropBack);
    assert!(is_silent(&mut stream).await);
    hop.set(ProxyMode::Pass);
    assert!(call(&mut stream).await.is_err(), "a stream with missing bytes must not continue");
}

#[tokio::test]
async fn half_close_is_forwarded() {
    let hop = echo().await;
    let mut stream = TcpStream::connect(hop.address()).await.unwrap();
    stream.write_all(b"bye").await.unwrap();
    stream.shutdown().await.unwrap();
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).await.unwrap();
    assert_eq!(rest, b"bye");
}

#[tokio::test]
async fn stranded_connection_stays_silent_and_a_new_one_works() {
    let hop = echo().await;
    let mut stream = TcpStream::connect(hop.address()).await.unwrap();
    call(&mut stream).await.unwrap();
    hop.strand();
    assert!(is_silent(&mut stream).await);
    let mut new = TcpStream::connect(hop.address()).await.unwrap();
    call(&mut new).await.unwrap();
    assert!(is_silent(&mut stream).await, "the stranded connection recovered");
}

#[tokio::test]
async fn slow_link_adds_transfer_time_to_its_delay() {
    let hop = echo().await;
    hop.set(ProxyMode::Slow { bytes_per_second: 500_000, delay: Duration::from_millis(20) });
    let mut stream = TcpStream::connect(hop.address()).await.unwrap();
    let (begun, mut bytes) = (Instant::now(), vec![7; 50_000]);
    stream.write_all(&bytes).await.unwrap();
    stream.read_exact(&mut bytes).await.unwrap();
    assert!(begun.elapsed() >= Duration::from_millis(140), "{:?}", begun.elapsed());
}

#[tokio::test]
async fn stuttering_link_delivers_all_bytes_late() {
    let hop = echo().await;
    let pause = Duration::from_millis(30);
    hop.set(ProxyMode::Stutter { percent: 100, pause });
    let mut stream = TcpStream::connect(hop.address()).await.unwrap();
    let begun = Instant::now();
    call(&mut stream).await.unwrap();
    assert!(begun.elapsed() >= 2 * pause, "{:?}", begun.elapsed());
}

#[tokio::test]
async fn silence_drops_a_nodes_requests_and_responses() {
    let mut hops = FaultProxies::default();
    for name in ["n1->n2", "n2->n1", "client->n2"] {
        hops.add(FaultProxy::open(name, 0, 1).await.unwrap());
    }
    hops.silence(1, 2);
    assert_eq!(hops.get("n1->n2").unwrap().mode(), ProxyMode::DropForth);
    assert_eq!(hops.get("n2->n1").unwrap().mode(), ProxyMode::DropBack);
    assert_eq!(hops.get("client->n2").unwrap().mode(), ProxyMode::Pass);
    hops.heal();
    hops.set_between(1, 2, ProxyMode::Cut);
    assert_eq!(hops.get("n2->n1").unwrap().mode(), ProxyMode::Cut);
    assert_eq!(hops.get("client->n2").unwrap().mode(), ProxyMode::Pass);
}

#[tokio::test]
async fn proxy_refuses_connections_while_its_target_is_down_unless_the_link_is_frozen() {
    let ports = crate::free_ports(2).unwrap();
    let hop = FaultProxy::open_while_target_listens("client->pg", ports[0], ports[1]).unwrap();
    let expect = async |is_accepted: bool| {
        let settled = crate::until("the proxy to follow its target", Duration::from_secs(10), async || {
            Ok(match TcpStream::connect(hop.address()).await {
                Ok(_) => is_accepted.then_some(()),
                Err(error) => {
                    (!is_accepted && error.kind() == std::io::ErrorKind::ConnectionRefused).then_some(())
                }
            })
        });
        settled.await.unwrap();
    };
    expect(false).await;
    let target = TcpListener::bind(("127.0.0.1", ports[1])).await.unwrap();
    expect(true).await;
    target.accept().await.unwrap();
    drop(target);
    expect(false).await;
    assert!(TcpListener::bind(hop.address()).await.is_err(), "the proxy must keep its port");
    hop.set(ProxyMode::Freeze);
    expect(true).await;
}
