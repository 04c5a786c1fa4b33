//! Tests of the fault proxy's modes.

use std::time::Instant;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

/// A server that says back what it hears, and a hop in front of it.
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
async fn a_cut_resets_what_is_open_and_what_comes() {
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
async fn a_frozen_link_keeps_its_bytes_and_gives_them_later() {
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
async fn a_delayed_link_is_late_and_whole() {
    let hop = echo().await;
    hop.set(ProxyMode::Delay(Duration::from_millis(60)));
    let mut stream = TcpStream::connect(hop.address()).await.unwrap();
    let begun = Instant::now();
    call(&mut stream).await.unwrap();
    assert!(begun.elapsed() >= Duration::from_millis(120), "{:?}", begun.elapsed());
}

#[tokio::test]
async fn one_direction_may_be_lost_and_is_never_mended_in_the_middle() {
    let hop = echo().await;
    let mut stream = TcpStream::connect(hop.address()).await.unwrap();
    call(&mut stream).await.unwrap();
    hop.set(ProxyMode::DropBack);
    assert!(is_silent(&mut stream).await);
    hop.set(ProxyMode::Pass);
    assert!(call(&mut stream).await.is_err(), "a stream with a hole must not go on");
}

#[tokio::test]
async fn half_a_farewell_passes() {
    let hop = echo().await;
    let mut stream = TcpStream::connect(hop.address()).await.unwrap();
    stream.write_all(b"bye").await.unwrap();
    stream.shutdown().await.unwrap();
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).await.unwrap();
    assert_eq!(rest, b"bye");
}

#[tokio::test]
async fn a_stranded_connection_is_dead_without_a_word_and_a_new_one_is_not() {
    let hop = echo().await;
    let mut stream = TcpStream::connect(hop.address()).await.unwrap();
    call(&mut stream).await.unwrap();
    hop.strand();
    assert!(is_silent(&mut stream).await);
    let mut new = TcpStream::connect(hop.address()).await.unwrap();
    call(&mut new).await.unwrap();
    assert!(is_silent(&mut stream).await, "it came back");
}

#[tokio::test]
async fn a_slow_link_adds_the_time_that_its_bytes_take_to_its_delay() {
    let hop = echo().await;
    hop.set(ProxyMode::Slow { bytes_per_second: 500_000, delay: Duration::from_millis(20) });
    let mut stream = TcpStream::connect(hop.address()).await.unwrap();
    let (begun, mut bytes) = (Instant::now(), vec![7; 50_000]);
    stream.write_all(&bytes).await.unwrap();
    stream.read_exact(&mut bytes).await.unwrap();
    assert!(begun.elapsed() >= Duration::from_millis(140), "{:?}", begun.elapsed());
}

#[tokio::test]
async fn a_stuttering_link_is_late_and_whole() {
    let hop = echo().await;
    let pause = Duration::from_millis(30);
    hop.set(ProxyMode::Stutter { percent: 100, pause });
    let mut stream = TcpStream::connect(hop.address()).await.unwrap();
    let begun = Instant::now();
    call(&mut stream).await.unwrap();
    assert!(begun.elapsed() >= 2 * pause, "{:?}", begun.elapsed());
}

#[tokio::test]
async fn what_one_node_says_is_lost_whoever_called() {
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
async fn a_proxy_that_follows_its_target_refuses_connections_while_that_is_down_unless_it_is_frozen() {
    let ports = crate::free_ports(2).unwrap();
    let hop = FaultProxy::open_while_target_listens("client->pg", ports[0], ports[1]).unwrap();
    let expect = async |is_accepted: bool| {
        let settled = crate::until("the listener to follow", Duration::from_secs(10), async || {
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
    assert!(TcpListener::bind(hop.address()).await.is_err(), "it keeps its port");
    hop.set(ProxyMode::Freeze);
    expect(true).await;
}
