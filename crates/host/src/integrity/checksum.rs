//! Verifies a PostgreSQL data page, with the algorithm that `storage/checksum_impl.h` publishes for external programs.

use reeve_database::integrity::PAGE_BYTES;

const LANES: usize = 32;
const FNV_PRIME: u32 = 16_777_619;
#[rustfmt::skip]
const SEEDS: [u32; LANES] = [
    0x5B1F_36E9, 0xB852_5960, 0x02AB_50AA, 0x1DE6_6D2A, 0x79FF_467A, 0x9BB9_F8A3, 0x217E_7CD2, 0x83E1_3D2C,
    0xF8D4_474F, 0xE39E_B970, 0x42C6_AE16, 0x9932_16FA, 0x7B09_3B5D, 0x98DA_FF3C, 0xF718_902A, 0x0B1C_9CDB,
    0xE58F_764B, 0x1876_36BC, 0x5D7B_3BB1, 0xE73D_E7DE, 0x92BE_C979, 0xCCA6_C0B2, 0x304A_0979, 0x85AA_43D4,
    0x7831_25BB, 0x6CA8_EAA2, 0xE407_EAC6, 0x4B5C_FC3E, 0x9FBF_8C76, 0x15CA_20BE, 0xF2CA_9FD3, 0x959B_D756,
];
/// The offsets of `pd_checksum` and `pd_upper` in the page header.
const CHECKSUM_AT: usize = 8;
const UPPER_AT: usize = 14;

pub(super) type Page = [u8; PAGE_BYTES];

/// Whether PostgreSQL would accept the checksum of this block of a relation. A page that was never used is all zeros.
pub(super) fn is_valid(page: &Page, block: u32) -> bool {
    if page[UPPER_AT..][..2] == [0, 0] {
        return *page == [0; PAGE_BYTES];
    }
    page[CHECKSUM_AT..][..2] == checksum(page, block).to_ne_bytes()
}

/// The position in the WAL of the page's last change.
pub(super) fn lsn(page: &Page) -> u64 {
    let (words, _) = page.as_chunks::<4>();
    (u64::from(u32::from_ne_bytes(words[0])) << 32) | u64::from(u32::from_ne_bytes(words[1]))
}

fn checksum(page: &Page, block: u32) -> u16 {
    // The algorithm hashes the page with its checksum field set to zero, and then mixes in two rounds of zeros.
    let mut input = [0; PAGE_BYTES + 2 * 4 * LANES];
    input[..PAGE_BYTES].copy_from_slice(page);
    input[CHECKSUM_AT..][..2].fill(0);
    let mut sums = SEEDS;
    for round in input.as_chunks::<4>().0.as_chunks::<LANES>().0 {
        for (sum, word) in sums.iter_mut().zip(round) {
            let mixed = *sum ^ u32::from_ne_bytes(*word);
            *sum = mixed.wrapping_mul(FNV_PRIME) ^ (mixed >> 17);
        }
    }
    (sums.iter().fold(block, |all, sum| all ^ sum) % 65_535 + 1) as u16
}
