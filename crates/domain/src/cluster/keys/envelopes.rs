//! Counts the envelopes (encrypted secrets of type `Sealed`) in a value. The counter walks the value as a serde
//! serializer, so it finds a newly added secret field without any change to this module.

use std::collections::BTreeMap;
use std::fmt;

use serde::ser::{self, Serialize};

/// Counts the envelopes in `value`, grouped by the id of the key that encrypts them.
pub fn count(value: &impl Serialize) -> BTreeMap<String, u64> {
    let mut counter = Counter::default();
    // None of this crate's `Serialize` implementations can fail.
    let _ = value.serialize(&mut counter);
    counter.found
}

#[derive(Default)]
struct Counter {
    found: BTreeMap<String, u64>,
    /// True while the serializer is inside an envelope, where it visits only the key id. A flag is enough, because
    /// envelopes are never nested.
    in_envelope: bool,
}

type Done = Result<(), fmt::Error>;

macro_rules! ignore {
    ($($method:ident($($argument:ty),*)),* $(,)?) => {
        $(fn $method(self, $(_: $argument),*) -> Done {
            Ok(())
        })*
    };
}

macro_rules! enter {
    ($($method:ident($($argument:ty),*)),* $(,)?) => {
        $(fn $method(self, $(_: $argument),*) -> Result<Self, fmt::Error> {
            Ok(self)
        })*
    };
}

macro_rules! descend {
    ($receiver:ty, $($method:ident($($argument:ty),*)),*) => {
        $(fn $method<T: Serialize + ?Sized>(self: $receiver, $(_: $argument,)* value: &T) -> Done {
            self.visit(value)
        })*
    };
}

macro_rules! compound {
    ($($name:ident { $($method:ident($($argument:ty),*)),* }),* $(,)?) => {
        $(impl ser::$name for &mut Counter {
            type Ok = ();
            type Error = fmt::Error;
            descend!(&mut Self, $($method($($argument),*)),*);
            ignore!(end());
        })*
    };
}

impl Counter {
    fn visit<T: Serialize + ?Sized>(&mut self, value: &T) -> Done {
        value.serialize(self)
    }
}

impl ser::Serializer for &mut Counter {
    type Ok = ();
    type Error = fmt::Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    ignore! {
        serialize_bool(bool), serialize_char(char), serialize_bytes(&[u8]), serialize_f32(f32), serialize_f64(f64),
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_i128(i128),
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_u128(u128),
        serialize_none(), serialize_unit(), serialize_unit_struct(&'static str),
        serialize_unit_variant(&'static str, u32, &'static str),
    }

    enter! {
        serialize_seq(Option<usize>), serialize_map(Option<usize>), serialize_tuple(usize),
        serialize_tuple_struct(&'static str, usize),
        serialize_tuple_variant(&'static str, u32, &'static str, usize),
        serialize_struct_variant(&'static str, u32, &'static str, usize),
    }

    descend! {
        Self, serialize_some(), serialize_newtype_struct(&'static str),
        serialize_newtype_variant(&'static str, u32, &'static str)
    }

    fn serialize_str(self, text: &str) -> Done {
        if self.in_envelope {
            *self.found.entry(text.to_owned()).or_default() += 1;
        }
        Ok(())
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Self, fmt::Error> {
        self.in_envelope = name == "Sealed";
        Ok(self)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

impl ser::SerializeStruct for &mut Counter {
    type Ok = ();
    type Error = fmt::Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Done {
        match self.in_envelope && name != "kid" {
            true => Ok(()),
            false => self.visit(value),
        }
    }

    fn end(self) -> Done {
        self.in_envelope = false;
        Ok(())
    }
}

compound! {
    SerializeSeq { serialize_element() },
    SerializeTuple { serialize_element() },
    SerializeTupleStruct { serialize_field() },
    SerializeTupleVariant { serialize_field() },
    SerializeMap { serialize_key(), serialize_value() },
    SerializeStructVariant { serialize_field(&'static str) },
}
