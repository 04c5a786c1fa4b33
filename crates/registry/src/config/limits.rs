//! Limits on a node's connections, calls and rates.
//! docs/reference/limits.md explains what to do when a limit is reached.

use std::num::NonZeroU32;
use std::time::Duration;

use reeve_pki::ConnectionLimits;
use reeve_pki::connector::MESSAGE_BYTES_MAX;
use serde::{Deserialize, Serialize};

use super::Error;

/// Limits on the API's connections, calls and rates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// Connections to the API port. The node caps this value at its open file limit minus 1024.
    pub connections: usize,
    /// Connections from one address. An IPv6 /64 counts as one address.
    pub connections_per_address: usize,
    /// Connections of one identity.
    pub connections_per_principal: usize,
    /// Connections without a client certificate, such as joins and health checks.
    pub connections_nameless: usize,
    /// Connections from one address that have no client certificate.
    pub connections_nameless_per_address: usize,
    /// Connections that have not started a TLS handshake. Above this limit, the oldest such connection is closed.
    pub connections_silent: usize,
    /// TLS handshakes being processed, not counting those that wait for the client. Further handshakes wait in a queue.
    pub handshakes: usize,
    /// TLS handshakes being processed for one address.
    pub handshakes_per_address: usize,
    /// The timeout of a TLS handshake, including its time in the queue.
    pub handshake_ms: u64,
    /// Calls and streams on one connection. Above this limit, the client queues further calls.
    pub streams_per_connection: u32,
    /// Calls in progress, excluding streams. A call counts until its response has been sent.
    pub calls: usize,
    /// Concurrent calls from one identity.
    pub calls_per_principal: usize,
    /// Concurrent calls that use a join token.
    pub joins: usize,
    /// Concurrent calls from one address that use a join token.
    pub joins_per_address: usize,
    /// Health and reflection calls in progress.
    pub probes: usize,
    /// Concurrent health and reflection calls from one identity. Callers without a certificate are counted by address.
    pub probes_per_caller: usize,
    /// Concurrent certificate renewals by agents and nodes.
    pub renewals: usize,
    /// Concurrent certificate renewals by one agent or node.
    pub renewals_per_principal: usize,
    /// The maximum size of a request.
    pub request_bytes: usize,
    /// The maximum size of a request with a join token.
    pub request_bytes_joiner: usize,
    /// The total size of all requests in progress.
    pub request_bytes_total: usize,
    /// The total size of one identity's requests in progress.
    pub request_bytes_per_principal: usize,
    /// The total size of agents' session messages and of certificate renewal requests. They are counted separately
    /// from other requests.
    pub request_bytes_agents: usize,
    /// The timeout for receiving a request's body, counted from the arrival of its headers.
    pub request_ms: u64,
    /// The total size of unsent responses over 16 KiB.
    pub answer_bytes_total: usize,
    /// The total size of one identity's unsent responses over 16 KiB.
    pub answer_bytes_per_principal: usize,
    /// The timeout for sending a response. If the client does not read the response, the connection is closed after at
    /// most twice this time.
    pub answer_ms: u64,
    /// Open long-running calls: watches, `WaitOperation`, `SaveSnapshot` and `TailRecords`.
    pub streams: usize,
    /// Open watches and other long-running calls from one identity.
    pub streams_per_principal: usize,
    /// Agents' sessions.
    pub sessions: usize,
    /// Sessions of one agent, including those that are closing.
    pub sessions_per_agent: usize,
    /// Watches that are receiving their initial listing. Further watches wait in a queue.
    pub listings: usize,
    /// Watches of one identity that are receiving their initial listing.
    pub listings_per_principal: usize,
    /// Rate limits, by class of call.
    pub rates: Rates,
}

/// A rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rate {
    /// The sustained number of calls per second.
    pub per_second: NonZeroU32,
    /// The number of calls allowed in a burst.
    pub burst: NonZeroU32,
}

/// Rate limits, by class of call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Rates {
    /// Reads, per identity.
    pub read: Rate,
    /// Changes, per identity.
    pub write: Rate,
    /// Credential and access calls, per identity.
    pub secret: Rate,
    /// Calls per address that use a join token, sign in, or present an unknown API token or session.
    pub join: Rate,
}

impl Rate {
    pub(crate) const fn new(per_second: u32, burst: u32) -> Rate {
        let (Some(per_second), Some(burst)) = (NonZeroU32::new(per_second), NonZeroU32::new(burst)) else {
            // The defaults below call this at compile time, so a zero fails the build.
            panic!("a rate and its burst must not be zero");
        };
        Rate { per_second, burst }
    }
}

impl Default for Rates {
    fn default() -> Rates {
        const READ: Rate = Rate::new(200_000, 200_000);
        const WRITE: Rate = Rate::new(20_000, 20_000);
        const SECRET: Rate = Rate::new(500, 5_000);
        const JOIN: Rate = Rate::new(20, 60);
        Rates { read: READ, write: WRITE, secret: SECRET, join: JOIN }
    }
}

impl Default for Limits {
    fn default() -> Limits {
        let listener_limits = ConnectionLimits::default();
        Limits {
            connections: listener_limits.connections,
            connections_per_address: listener_limits.connections_per_address,
            connections_per_principal: listener_limits.connections_per_principal,
            connections_nameless: listener_limits.connections_nameless,
            connections_nameless_per_address: listener_limits.connections_nameless_per_address,
            connections_silent: listener_limits.connections_silent,
            handshakes: listener_limits.handshakes,
            handshakes_per_address: listener_limits.handshakes_per_address,
            handshake_ms: listener_limits.handshake_timeout.as_millis() as u64,
            streams_per_connection: 1_024,
            calls: 8_192,
            calls_per_principal: 4_096,
            joins: 512,
            joins_per_address: 64,
            probes: 1_024,
            probes_per_caller: 64,
            renewals: 256,
            renewals_per_principal: 4,
            request_bytes: 1 << 20,
            request_bytes_joiner: 64 << 10,
            request_bytes_total: 256 << 20,
            request_bytes_per_principal: 64 << 20,
            request_bytes_agents: 32 << 20,
            request_ms: 10_000,
            answer_bytes_total: 256 << 20,
            answer_bytes_per_principal: 128 << 20,
            answer_ms: 30_000,
            streams: 40_000,
            streams_per_principal: 20_000,
            sessions: 10_000,
            sessions_per_agent: 4,
            listings: 8,
            listings_per_principal: 4,
            rates: Rates::default(),
        }
    }
}

impl Limits {
    /// The connection limits of the API listener.
    pub fn bounds(&self) -> ConnectionLimits {
        ConnectionLimits {
            connections: self.connections,
            connections_per_address: self.connections_per_address,
            connections_per_principal: self.connections_per_principal,
            connections_nameless: self.connections_nameless,
            connections_nameless_per_address: self.connections_nameless_per_address,
            connections_silent: self.connections_silent,
            handshakes: self.handshakes,
            handshakes_per_address: self.handshakes_per_address,
            handshake_timeout: Duration::from_millis(self.handshake_ms),
        }
    }

    pub(super) fn validate(&self) -> Result<(), Error> {
        let numbers = [
            ("limits.connections", self.connections),
            ("limits.connections_per_address", self.connections_per_address),
            ("limits.connections_per_principal", self.connections_per_principal),
            ("limits.connections_nameless", self.connections_nameless),
            ("limits.connections_nameless_per_address", self.connections_nameless_per_address),
            ("limits.connections_silent", self.connections_silent),
            ("limits.handshakes", self.handshakes),
            ("limits.handshakes_per_address", self.handshakes_per_address),
            ("limits.handshake_ms", self.handshake_ms as usize),
            ("limits.streams_per_connection", self.streams_per_connection as usize),
            ("limits.calls", self.calls),
            ("limits.calls_per_principal", self.calls_per_principal),
            ("limits.joins", self.joins),
            ("limits.joins_per_address", self.joins_per_address),
            ("limits.probes", self.probes),
            ("limits.probes_per_caller", self.probes_per_caller),
            ("limits.renewals", self.renewals),
            ("limits.renewals_per_principal", self.renewals_per_principal),
            ("limits.request_bytes", self.request_bytes),
            ("limits.request_bytes_joiner", self.request_bytes_joiner),
            ("limits.request_ms", self.request_ms as usize),
            ("limits.answer_ms", self.answer_ms as usize),
            ("limits.streams", self.streams),
            ("limits.streams_per_principal", self.streams_per_principal),
            ("limits.sessions", self.sessions),
            ("limits.sessions_per_agent", self.sessions_per_agent),
            ("limits.listings", self.listings),
            ("limits.listings_per_principal", self.listings_per_principal),
        ];
        for (field, number) in numbers {
            if number == 0 {
                return Err(Error::field(field, "must be at least 1"));
            }
        }
        let (request, answer) = (("request", self.request_bytes), ("response", MESSAGE_BYTES_MAX));
        let hold_one = [
            ("limits.request_bytes_total", self.request_bytes_total, request),
            ("limits.request_bytes_per_principal", self.request_bytes_per_principal, request),
            ("limits.request_bytes_agents", self.request_bytes_agents, request),
            ("limits.answer_bytes_total", self.answer_bytes_total, answer),
            ("limits.answer_bytes_per_principal", self.answer_bytes_per_principal, answer),
        ];
        for (field, bytes, (one, least)) in hold_one {
            if bytes < least {
                let why = format!("must be at least {least} bytes, the maximum size of one {one}");
                return Err(Error::field(field, why));
            }
        }
        Ok(())
    }
}
