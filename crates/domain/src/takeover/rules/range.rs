//! Address ranges, as `pg_hba.conf` writes them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::values::Cidr;

/// The addresses that begin with the same `prefix` bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Range {
    is_v4: bool,
    /// The first address. An IPv4 address is in the upper 32 bits.
    bits: u128,
    prefix: u32,
}

impl Range {
    /// Reads `10.0.0.0/8`. Like PostgreSQL, ignores the bits after the prefix.
    pub(super) fn parse(text: &str) -> Option<Range> {
        let (address, prefix) = text.split_once('/')?;
        Range::new(address.parse().ok()?, prefix.parse().ok()?)
    }

    /// Reads `10.0.0.0` and `255.0.0.0`. `None` if the mask has gaps.
    pub(super) fn with_mask(address: IpAddr, mask: &str) -> Option<Range> {
        let mask = bits_of(mask.parse().ok()?);
        Range::new(address, mask.leading_ones()).filter(|range| range.prefix == mask.count_ones())
    }

    /// All addresses of each family.
    pub(super) fn everything() -> [Range; 2] {
        [true, false].map(|is_v4| Range { is_v4, bits: 0, prefix: 0 })
    }

    fn new(address: IpAddr, prefix: u32) -> Option<Range> {
        let is_v4 = address.is_ipv4();
        let range = Range { is_v4, bits: bits_of(address) & mask_of(prefix), prefix };
        (prefix <= if is_v4 { 32 } else { 128 }).then_some(range)
    }

    pub(super) fn is_everything(self) -> bool {
        self.prefix == 0
    }

    pub(super) fn is_loopback(self) -> bool {
        self.first().is_loopback() && self.prefix >= 8
    }

    /// The ranges that remain when `other` is taken out.
    pub(super) fn without(self, other: Range) -> Vec<Range> {
        if other.covers(self) {
            return Vec::new();
        }
        if !self.covers(other) {
            return vec![self];
        }
        // Each step down to `other` leaves the half that does not hold it.
        let half = |prefix: u32| {
            let bits = (other.bits ^ (1 << (128 - prefix))) & mask_of(prefix);
            Range { bits, prefix, ..self }
        };
        (self.prefix + 1..=other.prefix).map(half).collect()
    }

    pub(super) fn cidr(self) -> Option<Cidr> {
        Cidr::parse(&format!("{}/{}", self.first(), self.prefix)).ok()
    }

    fn covers(self, other: Range) -> bool {
        self.is_v4 == other.is_v4
            && self.prefix <= other.prefix
            && other.bits & mask_of(self.prefix) == self.bits
    }

    fn first(self) -> IpAddr {
        let [a, b, c, d, ..] = self.bits.to_be_bytes();
        if self.is_v4 { Ipv4Addr::new(a, b, c, d).into() } else { Ipv6Addr::from(self.bits).into() }
    }
}

fn bits_of(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => u128::from(u32::from(v4)) << 96,
        IpAddr::V6(v6) => u128::from(v6),
    }
}

fn mask_of(prefix: u32) -> u128 {
    !u128::MAX.checked_shr(prefix).unwrap_or(0)
}
