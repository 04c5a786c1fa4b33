//! Reads the rules of a server's `pg_hba.conf` and `pg_ident.conf`.

mod includes;
mod lines;
mod range;

use std::net::IpAddr;

pub use self::includes::{Files, inline};
use self::lines::Field;
use self::range::Range;
use crate::text::clip;
use crate::values::Cidr;

/// How much of a rule a message quotes. A rule may list thousands of names.
const QUOTED_BYTES_MAX: usize = 100;

/// The networks from which the rules admit clients, less those that an earlier rule rejects for everyone. Rules for any
/// address, for a host name or only for replication add nothing.
pub fn networks(hba: &str) -> Vec<Cidr> {
    let (mut found, mut rejected) = (Vec::new(), Vec::<Range>::new());
    for rule in parse(hba) {
        match rule.address {
            Address::Any if rule.rejects_everyone() => rejected.extend(Range::everything()),
            Address::Range(range) if rule.rejects_everyone() => rejected.push(range),
            Address::Range(range) if rule.admits_clients() && !range.is_everything() => {
                let rest = rejected.iter().fold(vec![range], |rest, other| {
                    rest.into_iter().flat_map(|range| range.without(*other)).collect()
                });
                for cidr in rest.into_iter().filter_map(Range::cidr) {
                    if !found.contains(&cidr) {
                        found.push(cidr);
                    }
                }
            }
            _ => {}
        }
    }
    found
}

/// One sentence for each rule that is weaker than Reeve's own rules. It omits the rule's options, which may hold a
/// password.
pub fn left_open(hba: &str) -> Vec<String> {
    let sentence = |rule: &Rule| {
        let weaknesses = rule.weaknesses();
        (!weaknesses.is_empty()).then(|| format!("the rule {} {}", rule.quoted, weaknesses.join(", and ")))
    };
    parse(hba).iter().filter(|rule| rule.admits()).filter_map(sentence).collect()
}

/// The names of the maps in a `pg_ident.conf`.
pub(super) fn map_names(ident: &str) -> Vec<String> {
    let name = |line: &String| Some(lines::fields(line).first()?.first()?.text.clone());
    lines::joined(ident).iter().filter_map(name).collect()
}

/// The rules of a `pg_hba.conf`. Skips an incomplete line, with which PostgreSQL would not load the file.
pub(super) fn parse(hba: &str) -> Vec<Rule> {
    lines::joined(hba).iter().filter_map(|line| Rule::parse(&lines::fields(line))).collect()
}

/// Where a rule's clients connect from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Address {
    /// The socket, `localhost` or `samehost`.
    ThisHost,
    Any,
    Range(Range),
    /// A host name, `samenet`, or an unusual form of a range.
    Other,
}

/// One line of `pg_hba.conf`.
pub(super) struct Rule {
    /// The rule up to its method, in backticks.
    pub(super) quoted: String,
    kind: String,
    databases: Field,
    users: Field,
    address: Address,
    method: String,
    has_clientcert: bool,
}

impl Rule {
    fn parse(fields: &[Field]) -> Option<Rule> {
        let [kind, databases, users, rest @ ..] = fields else {
            return None;
        };
        let (kind, first) = (kind.first()?.text.clone(), rest.first()?.first()?);
        let range = |range: Option<Range>| range.map_or(Address::Other, Address::Range);
        let (address, address_fields) = match first.text.parse::<IpAddr>() {
            _ if kind == "local" => (Address::ThisHost, 0),
            Ok(ip) => (range(Range::with_mask(ip, &rest.get(1)?.first()?.text)), 2),
            Err(_) if first.is_keyword("all") => (Address::Any, 1),
            Err(_) if first.is_keyword("samehost") || first.text == "localhost" => (Address::ThisHost, 1),
            Err(_) => (range(Range::parse(&first.text)), 1),
        };
        let (method, options) = rest.get(address_fields..)?.split_first()?;
        // An option in the method's place may hold a password.
        let method = method.first().filter(|method| !method.text.contains('='))?;
        let start = lines::render(&fields[..3 + address_fields]);
        let dots = if start.len() > QUOTED_BYTES_MAX { "…" } else { "" };
        Some(Rule {
            quoted: format!("`{}{dots} {}`", clip(&start, QUOTED_BYTES_MAX), method.text),
            kind,
            databases: databases.clone(),
            users: users.clone(),
            address,
            method: method.text.clone(),
            has_clientcert: options.iter().flatten().any(|option| option.text.starts_with("clientcert=")),
        })
    }

    pub(super) fn admits(&self) -> bool {
        self.method != "reject"
    }

    /// Whether the rule admits more than physical replication.
    pub(super) fn admits_clients(&self) -> bool {
        self.admits() && !self.databases.iter().all(|database| database.is_keyword("replication"))
    }

    /// Whether the rule matches connections from other hosts.
    pub(super) fn is_remote(&self) -> bool {
        match self.address {
            Address::ThisHost => false,
            Address::Range(range) => !range.is_loopback(),
            Address::Any | Address::Other => true,
        }
    }

    /// Whether the rule matches addresses that [`networks`] does not list.
    pub(super) fn has_unlisted_addresses(&self) -> bool {
        self.is_for_any_address() || self.address == Address::Other
    }

    pub(super) fn needs_tls(&self) -> bool {
        self.kind == "hostssl"
    }

    fn is_for_any_address(&self) -> bool {
        self.address == Address::Any || matches!(self.address, Address::Range(range) if range.is_everything())
    }

    /// Whether no client with TLS gets past the rule from its addresses.
    fn rejects_everyone(&self) -> bool {
        let has_all = |field: &Field| field.iter().any(|token| token.is_keyword("all"));
        !self.admits()
            && ["host", "hostssl"].contains(&self.kind.as_str())
            && has_all(&self.databases)
            && has_all(&self.users)
    }

    fn weaknesses(&self) -> Vec<&'static str> {
        let (method, is_remote) = (self.method.as_str(), self.is_remote());
        let is_encrypted = self.needs_tls() || self.kind == "hostgssenc";
        let replicates = self.databases.iter().any(|database| database.is_keyword("replication"));
        let all = [
            (method == "trust", "asks for no password"),
            (method == "password", "has passwords sent in clear text"),
            // Over the socket, PostgreSQL reads `ident` as `peer`.
            (method == "ident" && self.kind != "local", "trusts the client's host to name the user"),
            (self.is_for_any_address(), "admits any address"),
            (is_remote && !is_encrypted, "admits other hosts without TLS"),
            (is_remote && replicates, "lets other hosts copy every database by replication"),
            (method == "cert" || self.has_clientcert, "also accepts client certificates from Reeve's CA"),
        ];
        all.into_iter().filter_map(|(applies, weakness)| applies.then_some(weakness)).collect()
    }
}
