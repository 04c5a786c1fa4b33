//! Uses the name of a column or a table to guess what it contains.

use reeve_domain::backup::mask::rules::Fake;

/// Maps words in a column's name to a kind of fake value. The first entry with a matching word wins.
#[rustfmt::skip]
const FAKES: [(&[&str], Fake); 10] = [
    (&["email", "emails"], Fake::Email),
    (&["phone", "phones", "telephone", "mobile", "fax", "dienthoai", "sdt"], Fake::Phone),
    (&["hoten", "hovaten"], Fake::ViName),
    (&["firstname", "givenname", "middlename"], Fake::FirstName),
    (&["lastname", "familyname", "surname"], Fake::LastName),
    (&["fullname"], Fake::Name),
    (&["address", "street", "diachi"], Fake::Address),
    (&["city", "town"], Fake::City),
    (&["name", "username", "nickname"], Fake::Name),
    (&["ten"], Fake::ViName),
];
/// A column whose name ends in one of these words usually holds a value from a short list.
#[rustfmt::skip]
const STATUSES: [&str; 24] = [
    "status", "type", "kind", "category", "class", "gender", "sex", "unit", "units", "level", "role", "priority",
    "severity", "stage", "size", "frequency", "currency", "locale", "language", "timezone", "trangthai", "gioitinh",
    "loai", "donvi",
];
const CODE_SYSTEMS: [&str; 9] = ["icd", "loinc", "snomed", "rxnorm", "rxcui", "atc", "cpt", "ndc", "drg"];
/// If a column's name contains one of these words and ends in `code`, the column holds a code from a standard list. An
/// example is `diagnosis_code`. Other codes, such as `patient_code`, may identify a person.
const CLASSIFIED: [&str; 7] = ["diagnosis", "procedure", "drug", "country", "error", "reason", "result"];
const BIRTH: [&str; 7] = ["birth", "born", "dob", "birthday", "birthdate", "ngaysinh", "namsinh"];
const SEX: [&str; 3] = ["gender", "sex", "gioitinh"];
#[rustfmt::skip]
const IDENTIFIERS: [&str; 24] = [
    "ssn", "mrn", "npi", "nhs", "cccd", "cmnd", "bhyt", "passport", "license", "iban", "card", "account", "zip",
    "zipcode", "postal", "postcode", "pin", "otp", "token", "password", "secret", "identifier", "serial", "ip",
];
const COORDINATES: [&str; 6] = ["latitude", "longitude", "lat", "lon", "lng", "long"];
#[rustfmt::skip]
const PEOPLE: [&str; 16] = [
    "user", "person", "people", "patient", "staff", "employee", "doctor", "nurse", "provider", "practitioner",
    "customer", "client", "member", "contact", "benhnhan", "nhanvien",
];
const STAFF: [&str; 7] = ["staff", "employee", "doctor", "nurse", "provider", "practitioner", "nhanvien"];
/// Words that suggest free text, or a reference to a person.
#[rustfmt::skip]
const ABOUT_A_PERSON: [&str; 9] = [
    "message", "note", "notes", "comment", "body", "recipient", "sender", "subject", "owner",
];

/// The words of a name in lower case, without digits: `icd10Code` has `icd` and `code`.
pub(super) struct Name(Vec<String>);

impl Name {
    pub(super) fn new(name: &str) -> Name {
        let (mut spaced, mut is_after_lower) = (String::new(), false);
        for c in name.chars() {
            spaced.extend((c.is_uppercase() && is_after_lower).then_some(' '));
            spaced.push(if c.is_alphabetic() { c } else { ' ' });
            is_after_lower = !c.is_uppercase();
        }
        Name(spaced.split_whitespace().map(str::to_lowercase).collect())
    }

    /// The words, joined without a separator.
    pub(super) fn joined(&self) -> String {
        self.0.concat()
    }

    /// The name's suffixes, longest first: `unit_concept_id` gives `unitconceptid`, `conceptid` and `id`.
    pub(super) fn endings(&self) -> impl Iterator<Item = String> {
        (0..self.0.len()).map(|start| self.0[start..].concat())
    }

    /// Whether the name contains one of the `wanted` words. Up to three consecutive words may be joined, so
    /// `first_name` matches `firstname`.
    pub(super) fn has(&self, wanted: &[&str]) -> bool {
        let mut runs = (1..=3).flat_map(|length| self.0.windows(length));
        runs.any(|run| wanted.contains(&run.concat().as_str()))
    }

    pub(super) fn ends_with(&self, wanted: &[&str]) -> bool {
        self.endings().any(|ending| wanted.contains(&ending.as_str()))
    }

    /// The possible singular forms of a table's name.
    pub(super) fn singulars(&self) -> Vec<String> {
        let plural = self.joined();
        let endings = [("", ""), ("s", ""), ("es", ""), ("ies", "y"), ("people", "person")];
        let singular = |(ending, instead)| Some(format!("{}{instead}", plural.strip_suffix::<&str>(ending)?));
        endings.into_iter().filter_map(singular).collect()
    }

    pub(super) fn fake(&self) -> Option<Fake> {
        let found = FAKES.iter().find(|(words, _)| self.has(words));
        found.map(|(_, fake)| *fake)
    }

    pub(super) fn is_id(&self) -> bool {
        self.ends_with(&["id", "ids", "uuid"])
    }

    /// Whether the name suggests a status, or a code from a classification such as ICD.
    pub(super) fn is_code(&self) -> bool {
        let is_classified = self.has(&CLASSIFIED) || self.has(&STATUSES) || self.has(&CODE_SYSTEMS);
        self.ends_with(&STATUSES)
            || self.ends_with(&CODE_SYSTEMS)
            || (self.ends_with(&["code"]) && is_classified && !self.is_personal())
    }

    /// Whether the name suggests a value that identifies a person or a thing, rather than a measurement.
    pub(super) fn is_identifier(&self) -> bool {
        self.has(&IDENTIFIERS)
            || self.ends_with(&["number", "no", "code", "key"]) && !self.has(&["value"])
            || self.fake() == Some(Fake::Phone)
    }

    pub(super) fn is_coordinate(&self) -> bool {
        self.ends_with(&COORDINATES)
    }

    pub(super) fn is_birth(&self) -> bool {
        self.has(&BIRTH)
    }

    /// Whether only a table of people would have a column with this name.
    pub(super) fn describes_a_person(&self) -> bool {
        self.is_birth() || self.has(&SEX)
    }

    /// Whether a column's name suggests personal data. The word `name` alone does not count, because lookup tables
    /// without personal data also have `name` columns.
    pub(super) fn is_personal(&self) -> bool {
        self.describes_a_person()
            || self.is_coordinate()
            || self.has(&IDENTIFIERS)
            || self.has(&PEOPLE)
            || self.has(&ABOUT_A_PERSON)
            || FAKES[..8].iter().any(|(words, _)| self.has(words))
    }

    /// Whether a table's name suggests people.
    pub(super) fn names_people(&self) -> bool {
        let is_people = |one: &String| PEOPLE.iter().any(|word| one.ends_with(word));
        self.singulars().iter().any(is_people)
    }

    /// Whether a table's name suggests staff.
    pub(super) fn names_staff(&self) -> bool {
        let is_staff = |one: &String| STAFF.iter().any(|word| one.ends_with(word));
        self.singulars().iter().any(is_staff)
    }

    /// Whether a table's name suggests personal identifiers, such as `insurance_cards`. A name such as `card_types`
    /// does not count, because it suggests a list of codes.
    pub(super) fn names_identifiers(&self) -> bool {
        let is_identifier =
            |one: &String| IDENTIFIERS.iter().any(|word| word.len() > 3 && one.ends_with(word));
        !self.names_codes() && (self.has(&IDENTIFIERS) || self.singulars().iter().any(is_identifier))
    }

    /// Whether a table's name suggests a list of codes.
    pub(super) fn names_codes(&self) -> bool {
        let is_list = |one: &String| STATUSES.iter().any(|word| one.ends_with(word));
        self.has(&CODE_SYSTEMS) || self.singulars().iter().any(is_list)
    }
}
