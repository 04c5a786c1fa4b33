//! Issues certificates. The leader signs each certificate, and an audit record is written before the certificate is
//! returned.

use std::time::{SystemTime, UNIX_EPOCH};

use reeve_domain::access::principal::Validity;
use reeve_domain::access::role::Action;
use reeve_domain::machine::audit_resource::AuditResource;
use reeve_domain::machine::command::AuditOnly;
use reeve_domain::{Command, Stamp};
use reeve_pki::{Certificate, SpiffeId, Usage, ca};
use reeve_proto::error;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use tonic::Status;

use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::status;
use crate::authority::IssueError;
use crate::policy::{self, CERTIFICATE_ISSUE, Intent};

/// Issues a client certificate for a service, a person or an agent.
pub(crate) async fn client(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    principal: &str,
    csr: &str,
) -> Result<String, Status> {
    issue(ctx, call, principal, csr, Usage::Client).await
}

/// Issues a certificate for a registry node.
pub(crate) async fn node(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    principal: &str,
    csr: &str,
    addresses: [&str; 2],
) -> Result<String, Status> {
    issue(ctx, call, principal, csr, Usage::node_at(addresses)).await
}

/// Issues a certificate for an agent's PostgreSQL instance.
pub(crate) async fn postgres(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    principal: &str,
    csr: &str,
    hosts: Vec<String>,
) -> Result<String, Status> {
    issue(ctx, call, principal, csr, Usage::Postgres { hosts }).await
}

/// Signs the certificate for a person's sign-in session, and returns the certificate with its hash. No audit record is
/// written here. The certificate is useless until the session is committed, and that commit writes the audit record.
pub(crate) async fn for_session(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    principal: &str,
    csr: &str,
) -> Result<(String, [u8; 32]), Status> {
    let id = SpiffeId::parse(principal).map_err(|error| status::internal("naming a certificate", &error))?;
    let signed = ctx.node.authority.issue(csr, &id, Usage::Client);
    let signed = tokio::time::timeout_at(call.deadline, signed).await;
    let chain = signed.map_err(|_| status::no_leader())?.map_err(not_signed)?;
    let hash = leaf(&chain)?.sha256;
    Ok((chain, hash))
}

async fn issue(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    principal: &str,
    csr: &str,
    usage: Usage,
) -> Result<String, Status> {
    let id = SpiffeId::parse(principal).map_err(|error| status::internal("naming a certificate", &error))?;
    let what = match &usage {
        Usage::Node { hosts } => format!("node {}", hosts.join(" ")),
        Usage::Client => "client".to_owned(),
        Usage::Postgres { hosts } => format!("postgres {}", hosts.join(" ")),
    };
    let is_tracked = usage == Usage::Client;
    let signed = ctx.node.authority.issue(csr, &id, usage);
    let signed = tokio::time::timeout_at(call.deadline, signed).await.map_err(|_| status::no_leader())?;
    let chain = signed.map_err(not_signed)?;
    let leaf = leaf(&chain)?;
    let audit_only = AuditOnly {
        action: CERTIFICATE_ISSUE.to_owned(),
        resource: AuditResource::Principal(principal.to_owned()),
        tenant: None,
        detail: format!("serial {} {what}", hex::encode(&leaf.serial)),
        validity: is_tracked.then(|| validity(&leaf)),
    };
    record(ctx, call, audit_only).await?;
    Ok(chain)
}

fn not_signed(error: IssueError) -> Status {
    match error {
        IssueError::Refused(why) => error::field("csr_pem", why),
        IssueError::Unanswered(_) | IssueError::NotLeader(_) => status::no_leader(),
    }
}

/// Commits the audit record. If that fails, the certificate is discarded and never returned.
async fn record(ctx: &HandlerContext, call: &AdmittedCall, record: AuditOnly) -> Result<(), Status> {
    let state = ctx.state();
    let permit = match call.caller.spiffe() {
        Some(_) if call.action() != Action::Join => {
            policy::decide(&state, &call.caller, call.action(), None)?
        }
        _ => policy::for_joiner(&state, &call.caller),
    };
    ctx.propose(call, permit, Intent::new(Command::AuditOnly(record))).await?;
    Ok(())
}

/// The first certificate of a chain.
fn leaf(chain_pem: &str) -> Result<Certificate, Status> {
    let unreadable =
        |error: &(dyn std::error::Error + 'static)| status::internal("reading a certificate", error);
    let leaf = CertificateDer::from_pem_slice(chain_pem.as_bytes()).map_err(|error| unreadable(&error))?;
    Certificate::read(&leaf).map_err(|error| unreadable(&error))
}

fn validity(leaf: &Certificate) -> Validity {
    let stamp =
        |time: SystemTime| Stamp(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() * 1_000);
    Validity { issued: stamp(leaf.not_before + ca::SKEW), expires: stamp(leaf.not_after) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_and_brackets_are_stripped_from_hosts() {
        let node =
            |hosts: &[&str]| Usage::Node { hosts: hosts.iter().map(|host| (*host).to_owned()).collect() };
        assert_eq!(Usage::node_at(["n1.example:7400", "[::1]:7401"]), node(&["n1.example", "::1"]));
        assert_eq!(Usage::node_at(["127.0.0.1:7400", "127.0.0.1:7401"]), node(&["127.0.0.1"]));
    }
}
