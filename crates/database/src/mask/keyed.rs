//! Keyed permutations that preserve a value's length and form. The result fits every column that the original fits, and
//! distinct values stay distinct.
//!
//! The permutations are Feistel networks over SipHash. The original values cannot be recovered without the key, but
//! this is not a certified cipher.

use std::fmt::Write;
use std::hash::Hasher;
use std::sync::LazyLock;

use sha2::{Digest, Sha256};
use siphasher::sip128::{Hasher128, SipHasher13};

const ROUNDS: u8 = 8;
/// Non-ASCII characters below this code point are looked up in [`ALPHABETS`].
const TABLES_END: u32 = 0x2000;
const CHINESE: (u32, u32) = (0x4e00, 0xa000);
const KOREAN: (u32, u32) = (0xac00, 0xd780);

/// Two alphabets of non-ASCII characters. The first contains each lower-case letter that has exactly one upper-case
/// form. An upper-case letter is looked up by its lower-case form, so it is in neither alphabet. The second alphabet
/// contains all remaining characters.
static ALPHABETS: LazyLock<[Vec<char>; 2]> = LazyLock::new(|| {
    let all = || (0x80..TABLES_END).filter_map(char::from_u32);
    let letters: Vec<char> = all().filter(|c| upper_of(*c).is_some()).collect();
    let is_cased = |c: char| letters.binary_search(&c).is_ok() || lower_of(c).is_some();
    let others = all().filter(|c| !is_cased(*c)).collect();
    [letters, others]
});

#[derive(Clone, Copy)]
pub(super) struct Key([u8; 16]);

/// The set within which a character is permuted.
#[derive(Clone, Copy)]
enum Class {
    /// ASCII characters other than letters and digits are not changed.
    Fixed(char),
    /// The range that starts at this code point.
    Range(u32),
    Table(usize),
}

/// One digit of a mixed-radix number.
#[derive(Clone, Copy)]
struct Digit {
    value: u32,
    base: u32,
}

/// A sequence of pseudo-random numbers derived from one hash.
pub(super) struct Draws {
    key: Key,
    seed: u128,
    current: u64,
    bits: u32,
    count: u8,
}

impl Key {
    pub(super) fn derive(secret: &[u8]) -> Key {
        let hash = Sha256::new().chain_update(b"reeve mask 1").chain_update(secret).finalize();
        Key(hash.first_chunk().copied().unwrap_or_default())
    }

    fn hasher(&self, purpose: u8) -> SipHasher13 {
        let mut hasher = SipHasher13::new_with_key(&self.0);
        hasher.write_u8(purpose);
        hasher
    }

    fn hash(&self, purpose: u8, bytes: &[u8]) -> u128 {
        let mut hasher = self.hasher(purpose);
        hasher.write(bytes);
        hasher.finish128().as_u128()
    }

    pub(super) fn draws(&self, purpose: u8, value: &str) -> Draws {
        Draws::new(*self, self.hash(purpose, value.as_bytes()))
    }

    /// Permutes an integer. The result has the same sign and lies in the same [`band`]. It does not depend on the
    /// column's integer type.
    pub(super) fn integer(&self, text: &str, out: &mut String) -> Option<()> {
        let number: i64 = text.parse().ok()?;
        let magnitude = number.unsigned_abs();
        let (low, high) = band(magnitude, number < 0);
        let bits = u64::BITS - (high - low).leading_zeros();
        let (mut offset, mut is_inside) = (magnitude - low, false);
        // The Feistel network permutes a range whose size is a power of two, and that range may be larger than the
        // band. Apply the network again until the result is in the band (cycle walking).
        while !is_inside {
            let (mut left, mut right) = (offset >> (bits / 2), offset & ones(bits / 2));
            for round in (0..ROUNDS).step_by(2) {
                left ^= self.round(round, bits, right) & ones(bits - bits / 2);
                right ^= self.round(round + 1, bits, left) & ones(bits / 2);
            }
            offset = (left << (bits / 2)) | right;
            is_inside = offset <= high - low;
        }
        write!(out, "{}", i128::from(number.signum()) * i128::from(low + offset)).ok()
    }

    /// The Feistel round function. `half` has at most 32 bits, so all inputs fit in one `u64`.
    fn round(&self, round: u8, bits: u32, half: u64) -> u64 {
        let word = half | (u64::from(round) << 32) | (u64::from(bits) << 40) | (u64::from(b'i') << 48);
        siphasher::sip::SipHasher13::new_with_key(&self.0).hash(&word.to_le_bytes())
    }

    pub(super) fn uuid(&self, text: &str, out: &mut String) {
        let random = uuid::Builder::from_random_bytes(self.hash(b'u', text.as_bytes()).to_le_bytes());
        out.push_str(random.into_uuid().hyphenated().encode_lower(&mut [0; 36]));
    }

    /// The input and the output are in the hex format of `bytea`.
    pub(super) fn bytes(&self, text: &str, out: &mut String) -> Option<()> {
        let bytes = hex::decode(text.strip_prefix("\\x")?).ok()?;
        let digit = |byte: &u8| Digit { value: u32::from(*byte), base: 256 };
        let mut digits: Vec<Digit> = bytes.iter().map(digit).collect();
        self.permute(bytes.len() as u128, &mut digits);
        let bytes: Vec<u8> = digits.iter().map(|digit| digit.value as u8).collect();
        write!(out, "\\x{}", hex::encode(bytes)).ok()
    }

    /// Permutes a text. Digits stay digits and letters stay letters. Case and trailing spaces are preserved, and have
    /// no effect on the permutation. Values that are equal as `citext` or `char(n)` therefore stay equal.
    pub(super) fn text(&self, text: &str, out: &mut String) {
        let trimmed = text.trim_end_matches(' ');
        let (mut form, mut digits) = (self.hasher(b'f'), Vec::with_capacity(trimmed.len()));
        for c in trimmed.chars() {
            let (class, digit, _) = classify(c);
            form.write(&digit.base.to_le_bytes());
            match class {
                Class::Fixed(c) => form.write_u8(c as u8),
                _ => digits.push(digit),
            }
        }
        self.permute(form.finish128().as_u128(), &mut digits);
        let mut values = digits.iter().map(|digit| digit.value);
        for c in trimmed.chars() {
            let (class, _, is_upper) = classify(c);
            let new = match class {
                Class::Fixed(c) => Some(c),
                Class::Range(first) => values.next().and_then(|value| char::from_u32(first + value)),
                Class::Table(table) => values.next().map(|value| ALPHABETS[table][value as usize]),
            };
            let new = new.unwrap_or('?');
            out.push(match is_upper {
                true => upper_of(new).unwrap_or(new.to_ascii_uppercase()),
                false => new,
            });
        }
        out.push_str(&text[trimmed.len()..]);
    }

    fn permute(&self, form: u128, digits: &mut [Digit]) {
        let (mut changed, mut other) = digits.split_at_mut(digits.len() / 2);
        let mut start = self.hasher(b't');
        start.write(&form.to_le_bytes());
        let mut bytes = Vec::with_capacity(2 * other.len() + 1);
        for round in 0..ROUNDS {
            bytes.clear();
            bytes.push(round);
            bytes.extend(other.iter().flat_map(|digit| (digit.value as u16).to_le_bytes()));
            let mut hasher = start;
            hasher.write(&bytes);
            let mut draws = Draws::new(*self, hasher.finish128().as_u128());
            for digit in changed.iter_mut() {
                let sum = digit.value + draws.below(digit.base);
                digit.value = if sum < digit.base { sum } else { sum - digit.base };
            }
            std::mem::swap(&mut changed, &mut other);
        }
    }

    /// The number of days by which the dates of a subject are shifted: 1 to `days`, in either direction. The subject
    /// is the value of the rule's `by` column, such as a patient's id.
    pub(super) fn offset(&self, subject: &str, days: u32) -> i64 {
        let mut draws = self.draws(b's', &subject.trim_end_matches(' ').to_lowercase());
        let sign = i64::from(draws.below(2)) * 2 - 1;
        sign * i64::from(1 + draws.below(days))
    }

    /// Derives a number below `count` from the subject and the value.
    pub(super) fn step(&self, subject: &str, value: &str, count: u128) -> u128 {
        let mut hasher = self.hasher(b'z');
        hasher.write(value.as_bytes());
        hasher.write_u8(0);
        hasher.write(subject.trim_end_matches(' ').as_bytes());
        hasher.finish128().as_u128() % count
    }
}

impl Draws {
    fn new(key: Key, seed: u128) -> Draws {
        Draws { key, seed, current: seed as u64, bits: u64::BITS, count: 0 }
    }

    /// Draws a number below `bound`, which must be at most 2^16.
    pub(super) fn below(&mut self, bound: u32) -> u32 {
        let needed = u32::BITS - bound.leading_zeros();
        // Keep 8 spare bits, so that the last number drawn from a 64-bit word is as uniform as the first.
        if self.bits < needed + 8 {
            self.count ^= 1;
            if self.count == 0 {
                self.seed = self.key.hash(b'n', &self.seed.to_le_bytes());
            }
            (self.current, self.bits) = ((self.seed >> (64 * u32::from(self.count))) as u64, u64::BITS);
        }
        let product = u128::from(self.current) * u128::from(bound);
        (self.current, self.bits) = (product as u64, self.bits - needed);
        (product >> 64) as u32
    }

    pub(super) fn pick<'a>(&mut self, words: &[&'a str]) -> &'a str {
        words[self.below(words.len() as u32) as usize]
    }
}

/// The range within which an integer's absolute value is permuted. The values from 1 to 9,999 share one range. For a
/// larger value, the range contains the numbers that have as many digits and fit the same integer types.
pub(super) fn band(magnitude: u64, is_negative: bool) -> (u64, u64) {
    let (mut low, mut high) = match magnitude {
        0 => (0, 0),
        1..=9_999 => (1, 9_999),
        _ => {
            let power = 10u64.pow(magnitude.ilog10());
            (power, power.saturating_mul(10) - 1)
        }
    };
    for bits in [15, 31, 63] {
        // Each type has one more negative value than positive ones.
        let largest = ones(bits) + u64::from(is_negative);
        match magnitude <= largest {
            true => high = high.min(largest),
            false => low = low.max(largest + 1),
        }
    }
    (low, high)
}

fn ones(bits: u32) -> u64 {
    (1 << bits) - 1
}

/// A character's class, its position in that class, and whether it is in upper case.
fn classify(c: char) -> (Class, Digit, bool) {
    let in_range = |code: u32, (first, end): (u32, u32), is_upper| {
        let (value, base) = (code - first, end - first);
        (Class::Range(first), Digit { value, base }, is_upper)
    };
    let code = u32::from(c);
    match c {
        '0'..='9' => in_range(code, (0x30, 0x3a), false),
        'a'..='z' | 'A'..='Z' => in_range(code | 0x20, (0x61, 0x7b), c.is_ascii_uppercase()),
        _ if c.is_ascii() => (Class::Fixed(c), Digit { value: 0, base: 1 }, false),
        _ if code < TABLES_END => {
            let lower = lower_of(c);
            let (table, place) = match ALPHABETS[0].binary_search(&lower.unwrap_or(c)) {
                Ok(place) => (0, place),
                Err(_) => (1, ALPHABETS[1].binary_search(&c).unwrap_or_default()),
            };
            let (value, base) = (place as u32, ALPHABETS[table].len() as u32);
            (Class::Table(table), Digit { value, base }, lower.is_some())
        }
        _ if (CHINESE.0..CHINESE.1).contains(&code) => in_range(code, CHINESE, false),
        _ if (KOREAN.0..KOREAN.1).contains(&code) => in_range(code, KOREAN, false),
        _ => in_range(code, (code & !0x7f, (code | 0x7f) + 1), false),
    }
}

fn upper_of(lower: char) -> Option<char> {
    let upper = only(lower.to_uppercase())?;
    is_pair(lower, upper).then_some(upper)
}

fn lower_of(upper: char) -> Option<char> {
    let lower = only(upper.to_lowercase())?;
    is_pair(lower, upper).then_some(lower)
}

fn is_pair(lower: char, upper: char) -> bool {
    let is_in_tables = |c: char| (0x80..TABLES_END).contains(&u32::from(c));
    lower != upper
        && is_in_tables(lower)
        && is_in_tables(upper)
        && (only(lower.to_uppercase()), only(upper.to_lowercase())) == (Some(upper), Some(lower))
}

fn only(mut chars: impl Iterator<Item = char>) -> Option<char> {
    chars.next().filter(|_| chars.next().is_none())
}
