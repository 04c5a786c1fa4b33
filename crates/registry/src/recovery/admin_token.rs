//! Creates a join token for an admin when no admin can sign in to create one.
//!
//! The `admin-token` command generates the token, and writes a request to the data folder. The request holds the
//! token's hash and is encrypted with the root key. The running node decrypts the request, commits an audit record and
//! the token, and writes the result to the same folder. None of this is reachable over the network.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use reeve_domain::access::principal::MintToken;
use reeve_domain::access::role::Role;
use reeve_domain::ids::TokenId;
use reeve_domain::machine::audit_resource::AuditResource;
use reeve_domain::machine::command::AuditOnly;
use reeve_domain::secret::Sealed;
use reeve_domain::values::Name;
use reeve_domain::{Command, Stamp};
use reeve_pki::{JoinToken, token};
use reeve_storage::files;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::warn;
use zeroize::Zeroizing;

use crate::config::Config;
use crate::keys::KeyProvider;
use crate::node::loops;
use crate::policy::{self, ADMIN_RECOVER, Caller};
use crate::{NodeContext, controllers};
use reeve_consensus::ReadConsistency;

const REQUEST: &str = "admin-token.request";
const RESULT: &str = "admin-token.result";
/// Binds the encrypted request to this purpose, so that data encrypted for another purpose is not accepted.
const PURPOSE: &str = "recovery/admin_token/1";
/// How long the token can be used.
pub const TOKEN_TTL: Duration = Duration::from_secs(600);
/// How long the command waits for the node.
pub const TIMEOUT: Duration = Duration::from_secs(45);
/// How long the node waits for a quorum.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(30);
const NODE_POLL: Duration = Duration::from_secs(1);
const COMMAND_POLL: Duration = Duration::from_millis(100);

#[derive(Serialize, Deserialize)]
struct Request {
    id: TokenId,
    secret_hash: [u8; 32],
    name: Name,
    /// The time at which the command stops waiting. The node ignores the request after this time.
    expires: Stamp,
}

#[derive(Serialize, Deserialize)]
struct Outcome {
    id: TokenId,
    error: Option<String>,
}

/// Asks the running node to create a token for the admin `name`, and writes the token to `out`.
pub async fn create(config: &Config, name: &str, out: &Path, timeout: Duration) -> anyhow::Result<()> {
    let name = Name::parse(name).map_err(|error| anyhow!("--name: {error}"))?;
    check_replaceable(out)?;
    let (root, _) = super::unlock(config)?;
    let folder = File::open(&config.data_dir)?;
    folder.try_lock().context("another `admin-token` is running on this node; wait for it")?;

    let trusted = fs::read_to_string(&config.identity.ca).context("identity.ca")?;
    let token = JoinToken::mint(token::pin_of(&trusted)?)?;
    let request = Request {
        id: TokenId::parse(token.id())?,
        secret_hash: token.secret_hash(),
        name,
        expires: controllers::wall().plus_millis(timeout.as_secs() * 1_000),
    };
    submit(&config.data_dir, &root, &request)?;
    let outcome = tokio::time::timeout(timeout, wait_for_outcome(&config.data_dir, &request.id)).await;
    for file in [REQUEST, RESULT] {
        remove(&config.data_dir.join(file))?;
    }
    let outcome = outcome.map_err(|_| {
        anyhow!(
            "the node did not answer within {} s; start it, with this version of reeve-registry, and try again",
            timeout.as_secs()
        )
    })?;
    if let Some(error) = outcome.error {
        bail!("the node created no token: {error}");
    }
    files::write(out, Zeroizing::new(format!("{token}\n")).as_bytes())
        .with_context(|| format!("--out: cannot write {}", out.display()))
}

/// Fails if `out` exists and is anything other than a file that holds a join token.
fn check_replaceable(out: &Path) -> anyhow::Result<()> {
    let is_token = || fs::read_to_string(out).is_ok_and(|text| JoinToken::parse(text.trim()).is_ok());
    match fs::symlink_metadata(out) {
        Ok(found) if !(found.is_file() && is_token()) => {
            bail!("--out: {} exists and is not a token; name another file", out.display())
        }
        _ => Ok(()),
    }
}

fn submit(data_dir: &Path, root: &dyn KeyProvider, request: &Request) -> anyhow::Result<()> {
    let sealed = root.seal(PURPOSE, &rmp_serde::to_vec_named(request)?)?;
    Ok(files::write(&data_dir.join(REQUEST), &rmp_serde::to_vec_named(&sealed)?)?)
}

async fn wait_for_outcome(data_dir: &Path, id: &TokenId) -> Outcome {
    loop {
        let bytes = fs::read(data_dir.join(RESULT)).unwrap_or_default();
        match serde_json::from_slice::<Outcome>(&bytes) {
            Ok(outcome) if outcome.id == *id => return outcome,
            _ => sleep(COMMAND_POLL).await,
        }
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Answers requests for as long as the node runs.
pub async fn serve(node: NodeContext, data_dir: PathBuf, stop: CancellationToken) {
    let serving = async {
        loop {
            sleep(NODE_POLL).await;
            loops::begin_round();
            if data_dir.join(REQUEST).exists()
                && let Err(error) = answer(&node, &data_dir).await
            {
                warn!(error = format!("{error:#}"), "a request for an admin token was rejected");
            }
        }
    };
    stop.run_until_cancelled(serving).await;
}

async fn answer(node: &NodeContext, data_dir: &Path) -> anyhow::Result<()> {
    let request = take_request(data_dir, node.authority.root().as_ref(), controllers::wall())?;
    let minted = mint(node, &request).await;
    if minted.is_ok() {
        warn!(name = %request.name, "an admin token was created with the root key");
    }
    let outcome = Outcome { id: request.id, error: minted.err().map(|error| format!("{error:#}")) };
    Ok(files::write(&data_dir.join(RESULT), &serde_json::to_vec(&outcome)?)?)
}

/// Deletes the request file. Returns the request, unless it has expired or was not encrypted with the root key.
fn take_request(data_dir: &Path, root: &dyn KeyProvider, now: Stamp) -> anyhow::Result<Request> {
    let path = data_dir.join(REQUEST);
    let bytes = fs::read(&path);
    remove(&path)?;
    let sealed: Sealed = rmp_serde::from_slice(&bytes?).context("it is not encrypted")?;
    let plain = root.open(&sealed, PURPOSE).context("it was not made with the root key")?;
    let request: Request = rmp_serde::from_slice(&plain)?;
    ensure!(now <= request.expires, "it has expired");
    Ok(request)
}

async fn mint(node: &NodeContext, request: &Request) -> anyhow::Result<()> {
    let deadline = Instant::now() + QUORUM_TIMEOUT;
    let view = node.consensus.read(ReadConsistency::Linearizable, deadline).await;
    let view = view.context("no quorum; start a majority of the nodes and try again")?;
    let principal = format!("spiffe://{}/person/{}", node.cluster, request.name);
    if let Some(known) = view.state().principals.get(&principal) {
        let role = known.role;
        ensure!(
            role == Role::Admin,
            "{} is enrolled as {}; choose another --name",
            request.name,
            role.as_str()
        );
    }
    let local = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let permit = policy::for_root_key(view.state(), &Caller::new(Some(node.signer.spiffe()), None, local))?;
    let propose = async |command: Command| -> anyhow::Result<()> {
        let left = deadline.saturating_duration_since(Instant::now());
        policy::propose(node, permit.clone(), command, left).await?.outcome?;
        Ok(())
    };
    propose(Command::AuditOnly(AuditOnly {
        action: ADMIN_RECOVER.to_owned(),
        resource: AuditResource::Principal(principal),
        tenant: None,
        detail: format!("token {} requested with the root key", request.id),
        validity: None,
    }))
    .await?;
    let order = MintToken {
        id: request.id.clone(),
        secret_hash: request.secret_hash,
        role: Role::Admin,
        name: request.name.clone(),
        region: None,
        group: None,
        tenants: BTreeSet::new(),
        ttl_ms: TOKEN_TTL.as_secs() * 1_000,
        former: None,
        external: false,
        take_over: false,
    };
    // A new leader stamps its first entries with the last timestamp in the log, not with the current time. A token's
    // lifetime starts at the timestamp of its entry, so after a long outage a new token can already be expired.
    // Repeat the proposal until the token is valid.
    while Instant::now() < deadline {
        propose(Command::MintToken(order.clone())).await?;
        let published = node.consensus.published();
        let token = published.state.tokens.get(&request.id);
        if token.is_some_and(|token| token.expires > controllers::wall()) {
            return Ok(());
        }
        sleep(NODE_POLL).await;
    }
    bail!("this node's clock is ahead of the other nodes' clocks; set the clocks and try again")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::{RootKey, open_or_make};

    #[test]
    fn only_a_recent_request_made_with_the_root_key_is_accepted() {
        let folder = tempfile::tempdir().unwrap();
        let (dir, root) = (folder.path(), RootKey::new(&[1; 32]));
        let request = Request {
            id: TokenId::parse("00000000000a").unwrap(),
            secret_hash: [7; 32],
            name: Name::parse("ann").unwrap(),
            expires: Stamp(100),
        };
        let refusal = |now| take_request(dir, &root, Stamp(now)).err().map(|error| error.to_string());
        submit(dir, &root, &request).unwrap();
        assert_eq!(refusal(100), None);
        assert!(refusal(100).is_some(), "a request is used once");
        submit(dir, &root, &request).unwrap();
        assert_eq!(refusal(101).unwrap(), "it has expired");
        submit(dir, &RootKey::new(&[2; 32]), &request).unwrap();
        assert_eq!(refusal(100).unwrap(), "it was not made with the root key");
        fs::write(dir.join(REQUEST), rmp_serde::to_vec_named(&request).unwrap()).unwrap();
        assert_eq!(refusal(100).unwrap(), "it is not encrypted");
        assert!(!dir.join(REQUEST).exists());
    }

    #[tokio::test]
    async fn without_a_running_node_the_command_fails_and_leaves_no_files() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name| folder.path().join(name);
        let mut config = Config { cluster: "hospital".into(), data_dir: at("data"), ..Config::default() };
        (config.keys.path, config.identity.ca) = (at("root.key"), at("root.crt"));
        files::write(&config.keys.path, "01".repeat(32).as_bytes()).unwrap();
        let root = reeve_pki::ca::root("hospital", std::time::SystemTime::now()).unwrap();
        fs::write(&config.identity.ca, root.cert_pem).unwrap();
        let failure = async || {
            let created = create(&config, "ann", &at("ann.token"), Duration::ZERO).await;
            created.unwrap_err().to_string()
        };
        assert!(failure().await.contains("holds no readable node.key"));
        fs::create_dir(at("data")).unwrap();
        open_or_make(&at("data"), "hospital", &RootKey::new(&[1; 32])).unwrap();
        assert!(failure().await.contains("the node did not answer"));
        assert!(!at("ann.token").exists() && !at("data").join(REQUEST).exists());
    }
}
