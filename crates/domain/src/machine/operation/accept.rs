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
    /// Like `Nothing`, but the tenant may lose the parts of its profile that the target cannot take.
    OtherSettings,
    DefinitionsAndOtherSettings,
    EverythingAndOtherSettings,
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
        self.with_other_settings(false) != Accept::Nothing
    }

    pub fn allows_rows(self) -> bool {
        self.with_other_settings(false) == Accept::Everything
    }

    pub fn allows_other_settings(self) -> bool {
        self != self.with_other_settings(false)
    }

    /// The same differences in definitions and rows, with or without other settings.
    pub fn with_other_settings(self, are_allowed: bool) -> Accept {
        let (without, with) = match self {
            Accept::Nothing | Accept::OtherSettings => (Accept::Nothing, Accept::OtherSettings),
            Accept::Definitions | Accept::DefinitionsAndOtherSettings => {
                (Accept::Definitions, Accept::DefinitionsAndOtherSettings)
            }
            Accept::Everything | Accept::EverythingAndOtherSettings => {
                (Accept::Everything, Accept::EverythingAndOtherSettings)
            }
        };
        if are_allowed { with } else { without }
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
    OtherSettings,
    DefinitionsAndOtherSettings,
    EverythingAndOtherSettings,
}

impl From<Stored> for Accept {
    fn from(stored: Stored) -> Accept {
        match stored {
            Stored::Everything(is_accepted) => Accept::new(is_accepted, is_accepted),
            Stored::Only(Part::Definitions) => Accept::Definitions,
            Stored::Only(Part::OtherSettings) => Accept::OtherSettings,
            Stored::Only(Part::DefinitionsAndOtherSettings) => Accept::DefinitionsAndOtherSettings,
            Stored::Only(Part::EverythingAndOtherSettings) => Accept::EverythingAndOtherSettings,
        }
    }
}

impl From<Accept> for Stored {
    fn from(accept: Accept) -> Stored {
        match accept {
            Accept::Nothing => Stored::Everything(false),
            Accept::Definitions => Stored::Only(Part::Definitions),
            Accept::Everything => Stored::Everything(true),
            Accept::OtherSettings => Stored::Only(Part::OtherSettings),
            Accept::DefinitionsAndOtherSettings => Stored::Only(Part::DefinitionsAndOtherSettings),
            Accept::EverythingAndOtherSettings => Stored::Only(Part::EverythingAndOtherSettings),
        }
    }
}
