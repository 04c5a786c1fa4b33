//! Tests changing a tenant's allowlist on a running instance, including the effect on open sessions.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;

use futures::future::join_all;
use reeve_agent::repair;
use reeve_database::identifiers::RoleSuffix;
use reeve_domain::tenant::isolation::Rule;
use reeve_domain::values::Cidr;
use reeve_host::outcome::Outcome;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{ConnectOptions, PgConnection};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Barrier;

use crate::fixture::{TestInstance, TestTenant, allowed, undo};

pub(super) fn cidrs(all: &[&str]) -> Vec<Cidr> {
    all.iter().map(|cidr| Cidr::parse(cidr).unwrap()).collect()
}

/// Connects to a local port from 127.0.0.2.
async fn from_elsewhere(to: u16) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::from(([127, 0, 0, 2], 0))).unwrap();
    let to = SocketAddr::from(([127, 0, 0, 1], to));
    socket.connect(to).await.unwrap()
}

/// Starts a proxy that forwards to `to` from 127.0.0.2, and returns its port.
pub async fn elsewhere(to: u16) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut from, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut to = from_elsewhere(to).await;
                // Ignore an error. Either side may disconnect, and the test checks for that separately.
                let _ = tokio::io::copy_bidirectional(&mut from, &mut to).await;
            });
        }
    });
    port
}

/// Like [`elsewhere`], but for one client. The proxy pauses after it has forwarded `messages` messages from the
/// client. It resumes when the test has passed the barrier twice.
async fn pausing_proxy(to: u16, messages: usize, barrier: Arc<Barrier>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        let (mut from, _) = listener.accept().await.unwrap();
        let mut to = from_elsewhere(to).await;
        let (mut request, mut answered) = ([0; 8192], [0; 8192]);
        let mut sent = 0;
        while sent < messages {
            tokio::select! {
                bytes = from.read(&mut request) => {
                    let _ = to.write_all(&request[..bytes.unwrap_or(0)]).await;
                    sent += 1;
                }
                bytes = to.read(&mut answered) => match bytes.unwrap_or(0) {
                    0 => break,
                    bytes => drop(from.write_all(&answered[..bytes]).await),
                }
            }
        }
        barrier.wait().await;
        barrier.wait().await;
        // Ignore an error. Either side may disconnect, and the test checks for that separately.
        let _ = tokio::io::copy_bidirectional(&mut from, &mut to).await;
    });
    port
}

async fn log_in(bench: &TestInstance, case: &TestTenant, port: u16) -> Result<PgConnection, sqlx::Error> {
    log_in_at(bench, case, "127.0.0.1", port).await
}

async fn log_in_at(
    bench: &TestInstance,
    case: &TestTenant,
    host: &str,
    port: u16,
) -> Result<PgConnection, sqlx::Error> {
    login(bench, case, host, port).connect().await
}

fn login(bench: &TestInstance, case: &TestTenant, host: &str, port: u16) -> PgConnectOptions {
    PgConnectOptions::new_without_pgpass()
        .host(host)
        .port(port)
        .username(&format!("{}_a", case.tenant.id))
        .password(&case.login.password)
        .database(case.tenant.id.as_str())
        .ssl_mode(PgSslMode::VerifyFull)
        .ssl_root_cert(&bench.settings.tls.ca)
}

#[tokio::test(flavor = "multi_thread")]
async fn narrowing_the_allowlist_ends_sessions_and_widening_it_allows_logins() {
    let bench = TestInstance::new().await;
    let (mut case, neighbour) = (TestTenant::new(&bench, "ehr"), TestTenant::new(&bench, "ehr"));
    case.tenant.allowlist = cidrs(&["127.0.0.2/32", "2001:db8::/32"]);
    for case in [&case, &neighbour] {
        case.onboard().await;
    }
    let far = elsewhere(bench.settings.port).await;
    ending_all_sessions_needs_ends_all(&bench, &mut case, far).await;
    let mut outside = log_in(&bench, &case, far).await.unwrap();
    let mut inside = log_in(&bench, &case, bench.settings.port).await.unwrap();
    let mut of_neighbour = log_in(&bench, &neighbour, bench.settings.port).await.unwrap();
    let from: String =
        sqlx::query_scalar("SELECT host(inet_client_addr())").fetch_one(&mut outside).await.unwrap();
    assert_eq!(from, "127.0.0.2");

    case.tenant.allowlist = cidrs(&["10.0.0.0/8", "2001:db8::/32"]);
    let Outcome::Done(proof) = case.forward("change_doors").await.unwrap() else {
        panic!("the HBA rules are always written")
    };
    assert!(proof.lines[0].contains("2 ranges") && proof.lines[0].contains("1 sessions"), "{proof:?}");
    assert!(sqlx::query("SELECT 1").execute(&mut outside).await.is_err(), "the session was not terminated");
    for session in [&mut inside, &mut of_neighbour] {
        sqlx::query("SELECT 1").execute(session).await.unwrap();
    }
    let refused = log_in(&bench, &case, far).await.unwrap_err();
    assert_eq!(refused.as_database_error().and_then(|e| e.code()).as_deref(), Some("28000"));
    case.forward("probe").await.unwrap();

    case.tenant.allowlist = cidrs(&["127.0.0.0/8"]);
    case.forward("change_doors").await.unwrap();
    log_in(&bench, &case, far).await.unwrap();
}

/// An allowlist that disconnects all of the tenant's services may be a mistake, so the change requires `ends_all`.
async fn ending_all_sessions_needs_ends_all(bench: &TestInstance, case: &mut TestTenant, far: u16) {
    let (former, others) = (case.tenant.allowlist.clone(), cidrs(&["10.0.0.0/8"]));
    // The agent's probe is always allowed, and does not count as a service.
    let probe = bench.host.as_tenant(&case.tenant.id, RoleSuffix::A, &case.login.password);
    let _probe = probe.await.unwrap();
    let mut outside = log_in(bench, case, far).await.unwrap();
    case.tenant.allowlist = others.clone();
    let refused = case.forward("change_doors").await.unwrap_err();
    assert!(refused.is_permanent() && refused.code() == "ENDS_ALL", "{refused}");
    assert!(refused.to_string().contains("1 from 127.0.0.0/24"), "{refused}");
    assert_eq!(bench.host.hba().allowlist_of(&case.tenant.id).as_ref(), Some(&former));
    sqlx::query("SELECT 1").execute(&mut outside).await.unwrap();

    case.ends_all = true;
    case.forward("change_doors").await.unwrap();
    let result = sqlx::query("SELECT 1").execute(&mut outside).await;
    assert!(result.is_err(), "ends_all must end the session");

    case.ends_all = false;
    case.tenant.allowlist = former.clone();
    case.forward("change_doors").await.unwrap();
    let mut outside = log_in(bench, case, far).await.unwrap();
    case.tenant.allowlist = others;
    undo("change_doors", &case.context()).await.unwrap();
    let result = sqlx::query("SELECT 1").execute(&mut outside).await;
    assert!(result.is_err(), "an undo must end the session even without ends_all");
    case.tenant.allowlist = former;
    case.forward("change_doors").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_narrower_allowlist_ends_clients_at_every_stage_of_their_login() {
    /// The number of messages that a client sends in the shortest login. They are the TLS request, the ClientHello,
    /// the end of the handshake together with the startup packet, and two SCRAM messages.
    const MESSAGES: usize = 5;
    let bench = TestInstance::new().await;
    let mut case = TestTenant::new(&bench, "ehr");
    case.tenant.allowlist = cidrs(&["127.0.0.2/32"]);
    for step in ["create_roles", "create_database", "open_doors"] {
        case.forward(step).await.unwrap();
    }
    // Shorten `authentication_timeout` from its default of ten seconds.
    let hurry = "ALTER SYSTEM SET authentication_timeout = '2s'";
    bench.host.server().execute_outside_transaction(hurry.to_owned()).await.unwrap();
    bench.reload().await;

    let barrier = Arc::new(Barrier::new(MESSAGES + 2));
    let mut logins = Vec::new();
    for messages in 0..=MESSAGES {
        let port = pausing_proxy(bench.settings.port, messages, barrier.clone()).await;
        logins.push(login(&bench, &case, "127.0.0.1", port));
    }
    case.tenant.allowlist = cidrs(&["10.0.0.0/8"]);
    case.ends_all = true;
    let change = async {
        barrier.wait().await;
        case.forward("change_doors").await.unwrap();
        barrier.wait().await;
    };
    let connecting = join_all(logins.iter().map(|login| login.connect()));
    let (sessions, ()) = tokio::join!(connecting, change);
    for mut session in sessions.into_iter().flatten() {
        let result = sqlx::query("SELECT 1").execute(&mut session).await;
        assert!(result.is_err(), "a session outlived the change");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_repair_ends_a_session_from_a_forbidden_address() {
    let bench = TestInstance::new().await;
    let mut case = TestTenant::new(&bench, "ehr");
    case.tenant.allowlist = cidrs(&["127.0.0.2/32"]);
    for step in ["create_roles", "create_database", "open_doors"] {
        case.forward(step).await.unwrap();
    }
    let far = elsewhere(bench.settings.port).await;
    let mut outside = log_in(&bench, &case, far).await.unwrap();
    let mut inside = log_in(&bench, &case, bench.settings.port).await.unwrap();
    let id = &case.tenant.id;
    let hosting = bench.host.clone().into();
    let repaired = async || repair::tenant(&hosting, &allowed(), id, &[Rule::Session].into(), None).await;
    assert_eq!(repaired().await, Ok(false), "both sessions are allowed");

    // Change the allowlist directly. The step `change_doors` would terminate the session before the repair could.
    let list = Some(cidrs(&["10.0.0.0/8"]));
    bench.host.hba().set_allowlist(id, list).await.unwrap();
    assert_eq!(repaired().await, Ok(true));
    let result = sqlx::query("SELECT 1").execute(&mut outside).await;
    assert!(result.is_err(), "the session was not terminated");
    sqlx::query("SELECT 1").execute(&mut inside).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_address_of_a_listen_name_is_always_allowed() {
    // Nothing is sent: connecting a UDP socket only selects this machine's outward address.
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    let seen = socket.connect("198.51.100.1:9").and_then(|()| socket.local_addr());
    let Ok(IpAddr::V4(own)) = seen.map(|seen| seen.ip()) else {
        return reeve_support::skip("this machine has only a loopback address").unwrap();
    };
    // Write the address in the three-part form `a.b.N`. The agent treats that form as a host name, and the system's
    // resolver turns it back into the address.
    let [a, b, c, d] = own.octets();
    let name = format!("{a}.{b}.{}", u32::from(c) * 256 + u32::from(d));
    let bench = TestInstance::set(|settings| settings.listen = name).await;
    let from = bench.host.hba().allowed_ranges(&[]);
    assert!(from.contains(&Cidr::parse(&own.to_string()).unwrap()), "{from:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_allowlist_applies_to_ipv6_clients() {
    if std::net::TcpListener::bind("[::1]:0").is_err() {
        return reeve_support::skip("this machine has no IPv6").unwrap();
    }
    let bench = TestInstance::set(|settings| settings.listen = "*".into()).await;
    let mut case = TestTenant::new(&bench, "ehr");
    case.tenant.allowlist = cidrs(&["::1/128", "10.0.0.0/8"]);
    case.onboard().await;
    let mut inside = log_in_at(&bench, &case, "::1", bench.settings.port).await.unwrap();
    let from: String =
        sqlx::query_scalar("SELECT host(inet_client_addr())").fetch_one(&mut inside).await.unwrap();
    assert_eq!(from, "::1");
    case.tenant.allowlist = cidrs(&["2001:db8::/32", "10.0.0.0/8"]);
    case.ends_all = true;
    let Outcome::Done(proof) = case.forward("change_doors").await.unwrap() else {
        panic!("the HBA rules are always written")
    };
    assert!(proof.lines[0].contains("1 sessions"), "{proof:?}");
    assert!(sqlx::query("SELECT 1").execute(&mut inside).await.is_err(), "the session was not terminated");
    let refused = log_in_at(&bench, &case, "::1", bench.settings.port).await.unwrap_err();
    let code = refused.as_database_error().and_then(|error| error.code());
    assert_eq!(code.as_deref(), Some("28000"));
}
