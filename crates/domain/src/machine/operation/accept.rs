//! An operation that loads a database compares the result with the source. [`Accept`] says which differences the
//! operation tolerates.

use serde::{Deserialize, Serialize};

/// The differences that a request accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub enum Accept {
    #[default]
    Nothing,
    /// Differences in definitions, extensions and privileges. All rows and large objects must still arrive unchanged.
    Definitions,
    /// Everything that `Definitions` accepts, plus rows and large objects that differ or are missing.
    Everything,
}

impl Accept {
    /// If `rows` is true, differences in definitions are accepted too, whatever `definitions` is.
    pub fn new(definitions: bool, rows: bool) -> Accept {
        match (definitions, rows) {
            (_, true) => Accept::Everything,
            (true, false) => Accept::Definitions,
            (false, false) => Accept::Nothing,
        }
    }

    pub fn is_nothing(&self) -> bool {
        *self == Accept::Nothing
    }

    pub fn allows_definitions(self) -> bool {
        self != Accept::Nothing
    }

    pub fn allows_rows(self) -> bool {
        self == Accept::Everything
    }
}

/// The serialized form of [`Accept`]. Releases before 0.4 stored a boolean, where `true` meant `Accept::Everything`.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Stored {
    Everything(bool),
    Only(Part),
}

#[derive(Serialize, Deserialize)]
enum Part {
    Definitions,
}

impl From<Stored> for Accept {
    fn from(stored: Stored) -> Accept {
        match stored {
            Stored::Everything(is_accepted) => Accept::new(is_accepted, is_accepted),
            Stored::Only(Part::Definitions) => Accept::Definitions,
        }
    }
}

impl From<Accept> for Stored {
    fn from(accept: Accept) -> Stored {
        match accept {
            Accept::Nothing => Stored::Everything(false),
            Accept::Definitions => Stored::Only(Part::Definitions),
            Accept::Everything => Stored::Everything(true),
        }
    }
}
