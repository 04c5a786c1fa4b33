//! Generates a plausible fake value from the keyed hash of the real value.

use reeve_domain::backup::mask::rules::Fake;

use super::keyed::Key;

/// The maximum length of a fake e-mail address: the longest first name, a dot, the random letters and the domain.
pub(super) const EMAIL_CHARS_MAX: usize = 6 + 1 + EMAIL_LETTERS + EMAIL_DOMAIN.len();
/// 16 random letters give 75 bits, so even a billion addresses are unlikely to contain a duplicate.
const EMAIL_LETTERS: usize = 16;
/// This domain is reserved for examples, so mail to it is never delivered.
const EMAIL_DOMAIN: &str = "@example.com";

#[rustfmt::skip]
const FIRST_NAMES: [&str; 40] = [
    "Ada", "Amir", "Anh", "Bao", "Bruno", "Carla", "Chen", "Dara", "Diego", "Elena", "Emil", "Farah", "Felix", "Grace",
    "Hana", "Hugo", "Ines", "Ivan", "Jonas", "Julia", "Kenji", "Khanh", "Lena", "Linh", "Marco", "Maya", "Nadia", "Noah",
    "Olga", "Omar", "Paula", "Priya", "Quang", "Rosa", "Samuel", "Sofia", "Tariq", "Thu", "Victor", "Yara",
];
#[rustfmt::skip]
const LAST_NAMES: [&str; 40] = [
    "Adler", "Alvarez", "Baker", "Berg", "Bui", "Castro", "Costa", "Dang", "Dubois", "Evans", "Fischer", "Garcia", "Haddad",
    "Hoang", "Ito", "Jensen", "Kaya", "Kim", "Kovac", "Larsen", "Lopez", "Meyer", "Moreau", "Nair", "Novak", "Okafor",
    "Park", "Petrov", "Phan", "Quinn", "Rossi", "Santos", "Sato", "Silva", "Tanaka", "Torres", "Vega", "Vu", "Weber", "Young",
];
#[rustfmt::skip]
const PLACES: [&str; 16] = [
    "Alder", "Birch", "Cedar", "Clover", "Elm", "Fern", "Hazel", "Heron", "Lake", "Lotus", "Maple", "Mill", "Oak", "Pine",
    "River", "Willow",
];
const ROADS: [&str; 4] = [" Street", " Road", " Avenue", " Lane"];
const TOWNS: [&str; 6] = ["field", "ford", "haven", "port", "ton", "ville"];
#[rustfmt::skip]
const WORDS: [&str; 16] = [
    "lorem", "ipsum", "dolor", "sit", "amet", "elit", "sed", "tempor", "labore", "magna", "aliqua", "enim", "minim",
    "veniam", "quis", "nisi",
];

#[rustfmt::skip]
const VI_FAMILY_NAMES: [&str; 20] = [
    "Nguyễn", "Trần", "Lê", "Phạm", "Hoàng", "Huỳnh", "Phan", "Vũ", "Võ", "Đặng", "Bùi", "Đỗ", "Hồ", "Ngô", "Dương", "Lý",
    "Đinh", "Trịnh", "Đoàn", "Lâm",
];
/// Middle names and the given names that go with them. The first pair of lists is for women, and the second for men.
#[rustfmt::skip]
const VI_NAMES: [([&str; 6], [&str; 20]); 2] = [
    (["Thị", "Ngọc", "Thu", "Thanh", "Kim", "Mỹ"], [
        "Anh", "Chi", "Diệp", "Dung", "Giang", "Hà", "Hạnh", "Hoa", "Hương", "Lan", "Linh", "Mai", "Nga", "Nhung", "Oanh",
        "Phương", "Thảo", "Trang", "Vân", "Yến",
    ]),
    (["Văn", "Hữu", "Đức", "Minh", "Quốc", "Công"], [
        "Bình", "Cường", "Dũng", "Đạt", "Hải", "Hiếu", "Hùng", "Huy", "Khoa", "Kiên", "Long", "Nam", "Phong", "Phúc",
        "Quân", "Sơn", "Thắng", "Trung", "Tuấn", "Việt",
    ]),
];

/// Writes a fake value, truncated to `length` characters. Inputs that differ only in case or in trailing spaces get
/// the same fake value.
pub(super) fn write(key: &Key, kind: Fake, value: &str, length: Option<usize>, out: &mut String) {
    let (value, start) = (value.trim_end_matches(' '), out.len());
    let lower = value.to_lowercase();
    let mut draws = key.draws(b'k', &lower);
    match kind {
        Fake::Name => out.extend([draws.pick(&FIRST_NAMES), " ", draws.pick(&LAST_NAMES)]),
        Fake::FirstName => out.push_str(draws.pick(&FIRST_NAMES)),
        Fake::LastName => out.push_str(draws.pick(&LAST_NAMES)),
        Fake::ViName | Fake::ViFirstName => {
            let (middle, given) = &VI_NAMES[draws.below(2) as usize];
            if kind == Fake::ViName {
                out.extend([draws.pick(&VI_FAMILY_NAMES), " ", draws.pick(middle), " "]);
            }
            out.push_str(draws.pick(given));
        }
        Fake::ViLastName => out.push_str(draws.pick(&VI_FAMILY_NAMES)),
        Fake::City => out.extend([draws.pick(&PLACES), draws.pick(&TOWNS)]),
        Fake::Address => {
            let number = (1 + draws.below(999)).to_string();
            out.extend([number.as_str(), " ", draws.pick(&PLACES), draws.pick(&ROADS)]);
        }
        Fake::Email => {
            out.extend(draws.pick(&FIRST_NAMES).chars().map(|c| c.to_ascii_lowercase()));
            out.push('.');
            // If two real addresses differ only in case, their fakes must also differ in case. Otherwise the two
            // fakes would be equal, and would violate a unique index on a `text` column.
            let mut cases = (lower != value).then(|| key.draws(b'c', value));
            for _ in 0..EMAIL_LETTERS {
                let is_upper = cases.as_mut().is_some_and(|cases| cases.below(2) == 1);
                let first = if is_upper { b'A' } else { b'a' };
                out.push(char::from(first + draws.below(26) as u8));
            }
            out.push_str(EMAIL_DOMAIN);
        }
        Fake::Text | Fake::Phone => {
            out.push_str(draws.pick(&WORDS));
            for _ in 0..3 + draws.below(9) {
                out.extend([" ", draws.pick(&WORDS)]);
            }
        }
    }
    if let Some((end, _)) = length.and_then(|length| out[start..].char_indices().nth(length)) {
        out.truncate(start + end);
    }
}

/// Writes a fake phone number. It keeps the punctuation and a prefix such as `+8` or `0`, and permutes the rest.
pub(super) fn phone(key: &Key, value: &str, out: &mut String) {
    let prefix = match value.as_bytes() {
        [b'+', b'0'..=b'9', ..] => 2,
        [b'0'..=b'9', ..] => 1,
        _ => 0,
    };
    out.push_str(&value[..prefix]);
    key.text(&value[prefix..], out);
}
