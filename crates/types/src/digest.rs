//! A deterministic SHA-256 of any serializable value.
//!
//! Values are fed through a serializer that writes type tags and lengths, so that no two different values
//! produce the same bytes. Maps are hashed in iteration order, so use only ordered maps.

use std::fmt::{self, Display};
use std::sync::OnceLock;

use serde::ser::{self, Serialize};
use sha2::{Digest, Sha256};

/// A SHA-256 digest.
pub type Hash = [u8; 32];

/// Hashes a value.
pub fn of<T: Serialize + ?Sized>(value: &T) -> Hash {
    of_large(value, || {})
}

/// Like `of`, but calls `between` periodically while it hashes a large value, so that the caller can yield the CPU.
pub fn of_large<T: Serialize + ?Sized>(value: &T, between: fn()) -> Hash {
    let mut hasher = Hasher::new(between);
    match value.serialize(&mut hasher) {
        Ok(()) => hasher.finish(),
        // This happens only if a `Serialize` impl returns a custom error. None of our impls does that.
        Err(HashError(message)) => Sha256::digest(message).into(),
    }
}

/// Hashes bytes.
pub fn of_bytes(parts: &[&[u8]]) -> Hash {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update(part);
    }
    hasher.finalize().into()
}

/// Lowercase hex.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|b| format!("{b:02x}")).collect()
}

/// A lazily computed digest. It does not affect the value that contains it: a clone starts empty, and all instances
/// compare equal.
#[derive(Default)]
pub struct CachedDigest(OnceLock<Hash>);

impl CachedDigest {
    pub fn get_or_reckon(&self, reckon: impl FnOnce() -> Hash) -> Hash {
        *self.0.get_or_init(reckon)
    }
}

impl Clone for CachedDigest {
    fn clone(&self) -> CachedDigest {
        CachedDigest::default()
    }
}

impl PartialEq for CachedDigest {
    fn eq(&self, _: &CachedDigest) -> bool {
        true
    }
}

impl Eq for CachedDigest {}

impl fmt::Debug for CachedDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("_")
    }
}

/// Buffers small values before hashing them, since most are only a few bytes long.
struct Hasher {
    sum: Sha256,
    gathered: [u8; GATHERED_MAX],
    len: usize,
    emptied: usize,
    between: fn(),
}

/// The size of the buffer.
const GATHERED_MAX: usize = 1024;
/// `between` is called each time this many buffers have been hashed, which takes about a quarter of a millisecond.
const PIECE: usize = 128;
/// The size of a value's tag and length.
const HEAD: usize = 9;

#[derive(Debug)]
struct HashError(String);

impl Display for HashError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for HashError {}

impl ser::Error for HashError {
    fn custom<T: Display>(message: T) -> HashError {
        HashError(message.to_string())
    }
}

impl Hasher {
    fn new(between: fn()) -> Hasher {
        Hasher { sum: Sha256::new(), gathered: [0; GATHERED_MAX], len: 0, emptied: 0, between }
    }

    #[inline]
    fn feed(&mut self, tag: u8, bytes: &[u8]) -> Result<(), HashError> {
        let mut head = [tag; HEAD];
        head[1..].copy_from_slice(&(bytes.len() as u64).to_be_bytes());
        self.put(head);
        self.gather(bytes);
        Ok(())
    }

    /// Like `feed`, but faster for the many small values whose length is known at compile time.
    #[inline]
    fn feed_fixed<const N: usize>(&mut self, tag: u8, bytes: [u8; N]) -> Result<(), HashError> {
        let mut head = [tag; HEAD];
        head[1..].copy_from_slice(&(N as u64).to_be_bytes());
        self.put(head);
        self.put(bytes);
        Ok(())
    }

    #[inline]
    fn put<const N: usize>(&mut self, bytes: [u8; N]) {
        if self.len + N > GATHERED_MAX {
            self.empty();
        }
        if let Some(free) = self.gathered[self.len..].first_chunk_mut() {
            *free = bytes;
            self.len += N;
        }
    }

    #[inline]
    fn gather(&mut self, bytes: &[u8]) {
        if self.len + bytes.len() > GATHERED_MAX {
            self.empty();
            if bytes.len() > GATHERED_MAX {
                self.sum.update(bytes);
                return;
            }
        }
        self.gathered[self.len..self.len + bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    #[cold]
    fn empty(&mut self) {
        self.sum.update(&self.gathered[..self.len]);
        self.len = 0;
        self.emptied += 1;
        if self.emptied.is_multiple_of(PIECE) {
            (self.between)();
        }
    }

    fn finish(mut self) -> Hash {
        self.sum.update(&self.gathered[..self.len]);
        self.sum.finalize().into()
    }
}

macro_rules! numbers {
    ($($method:ident $type:ty, $tag:literal;)*) => {$(
        fn $method(self, v: $type) -> Result<(), HashError> {
            self.feed_fixed($tag, v.to_be_bytes())
        }
    )*};
}

impl<'a> ser::Serializer for &'a mut Hasher {
    type Ok = ();
    type Error = HashError;
    type SerializeSeq = &'a mut Hasher;
    type SerializeTuple = &'a mut Hasher;
    type SerializeTupleStruct = &'a mut Hasher;
    type SerializeTupleVariant = &'a mut Hasher;
    type SerializeMap = &'a mut Hasher;
    type SerializeStruct = &'a mut Hasher;
    type SerializeStructVariant = &'a mut Hasher;

    numbers! {
        serialize_i8 i8, b'i'; serialize_i16 i16, b'i'; serialize_i32 i32, b'i'; serialize_i64 i64, b'i';
        serialize_u8 u8, b'u'; serialize_u16 u16, b'u'; serialize_u32 u32, b'u'; serialize_u64 u64, b'u';
        serialize_f32 f32, b'f'; serialize_f64 f64, b'f';
    }

    fn serialize_bool(self, v: bool) -> Result<(), HashError> {
        self.feed_fixed(b'b', [u8::from(v)])
    }

    fn serialize_char(self, v: char) -> Result<(), HashError> {
        self.feed(b'c', v.to_string().as_bytes())
    }

    fn serialize_str(self, v: &str) -> Result<(), HashError> {
        self.feed(b's', v.as_bytes())
    }

    fn serialize_bytes(self, v: &[u8]) -> Result<(), HashError> {
        self.feed(b'y', v)
    }

    fn serialize_none(self) -> Result<(), HashError> {
        self.feed_fixed(b'0', [])
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), HashError> {
        self.feed_fixed(b'1', [])?;
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<(), HashError> {
        self.feed_fixed(b'n', [])
    }

    fn serialize_unit_struct(self, name: &'static str) -> Result<(), HashError> {
        self.feed(b'n', name.as_bytes())
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Result<(), HashError> {
        self.feed(b'v', variant.as_bytes())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), HashError> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), HashError> {
        self.feed(b'v', variant.as_bytes())?;
        value.serialize(self)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<&'a mut Hasher, HashError> {
        self.feed_fixed(b'[', [])?;
        Ok(self)
    }

    fn serialize_tuple(self, _: usize) -> Result<&'a mut Hasher, HashError> {
        self.serialize_seq(None)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<&'a mut Hasher, HashError> {
        self.serialize_seq(None)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<&'a mut Hasher, HashError> {
        self.feed(b'v', variant.as_bytes())?;
        self.serialize_seq(None)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<&'a mut Hasher, HashError> {
        self.feed_fixed(b'{', [])?;
        Ok(self)
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<&'a mut Hasher, HashError> {
        self.serialize_map(None)
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<&'a mut Hasher, HashError> {
        self.feed(b'v', variant.as_bytes())?;
        self.serialize_map(None)
    }
}

macro_rules! sequences {
    ($($trait:ident $method:ident;)*) => {$(
        impl ser::$trait for &mut Hasher {
            type Ok = ();
            type Error = HashError;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), HashError> {
                value.serialize(&mut **self)
            }

            fn end(self) -> Result<(), HashError> {
                self.feed_fixed(b']', [])
            }
        }
    )*};
}

sequences! {
    SerializeSeq serialize_element;
    SerializeTuple serialize_element;
    SerializeTupleStruct serialize_field;
    SerializeTupleVariant serialize_field;
}

impl ser::SerializeMap for &mut Hasher {
    type Ok = ();
    type Error = HashError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), HashError> {
        key.serialize(&mut **self)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), HashError> {
        value.serialize(&mut **self)
    }

    fn end(self) -> Result<(), HashError> {
        self.feed_fixed(b'}', [])
    }
}

macro_rules! structs {
    ($($trait:ident;)*) => {$(
        impl ser::$trait for &mut Hasher {
            type Ok = ();
            type Error = HashError;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, key: &'static str, value: &T) -> Result<(), HashError> {
                self.feed(b'k', key.as_bytes())?;
                value.serialize(&mut **self)
            }

            fn end(self) -> Result<(), HashError> {
                self.feed_fixed(b'}', [])
            }
        }
    )*};
}

structs! {
    SerializeStruct;
    SerializeStructVariant;
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn different_values_have_different_digests() {
        assert_ne!(of(&("ab", "c")), of(&("a", "bc")));
        assert_ne!(of(&vec![vec![1u8], vec![]]), of(&vec![vec![], vec![1u8]]));
        assert_ne!(of(&Some(0u8)), of(&None::<u8>));
        assert_ne!(of(&1u8), of(&1u16));
        assert_ne!(of(&(1i8, 2.5f32, 'x')), of(&(1i8, 2.5f64, 'x')));
        assert_eq!(of("same"), of("same"));
        assert_eq!(hex(&[0, 255]), "00ff");
    }

    #[test]
    fn hashing_in_pieces_gives_the_same_digest() {
        static PIECES: AtomicUsize = AtomicUsize::new(0);
        let between = || {
            PIECES.fetch_add(1, Ordering::Relaxed);
        };
        // Each element is hashed as ten bytes: its tag, its length and its value.
        let large = vec![7u8; PIECE * GATHERED_MAX * 21 / 20];
        assert_eq!(of_large(&large, between), of(&large));
        assert_eq!(PIECES.load(Ordering::Relaxed), 10);
    }
}
