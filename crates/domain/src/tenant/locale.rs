//! The ICU locale by which a tenant's database sorts text.

/// The two-letter languages that ICU has data for. ICU does not reject other codes. Instead, it silently falls back to
/// the root locale.
const LANGUAGES: &str = "af ak am ar as az ba be bg bm bn bo br bs ca ce cs cv cy da de dz ee el en eo es et eu fa ff \
    fi fo fr fy ga gd gl gu gv ha he hi hr hu hy ia id ie ig ii is it ja jv ka ki kk kl km kn ko ks ku kw ky lb lg ln \
    lo lt lu lv mg mi mk ml mn mr ms mt my nb nd ne nl nn no oc om or os pa pl ps pt qu rm rn ro ru rw sa sc sd se sg \
    si sk sl sn so sq sr st su sv sw ta te tg th ti tk tn to tr tt ug uk ur uz vi wo xh yi yo za zh zu";

/// Why a text is not a locale.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LocaleError {
    #[error(
        "is not a locale; write a language with an optional script and country, such as vi, vi-VN or sr-Latn-RS"
    )]
    Form,
    #[error(
        "ICU has no language \"{0}\"; a locale begins with an ISO 639 language code, such as vi in vi-VN"
    )]
    Language(String),
}

/// Converts a text such as `vi-VN`, `VI-vn`, `vi_VN` or `vi_VN.UTF-8` to its BCP 47 tag. Only two-letter languages are
/// looked up here. The agent later checks scripts, countries and three-letter languages against the ICU library that
/// its PostgreSQL uses.
pub fn parse(text: &str) -> Result<String, LocaleError> {
    let lower = text.trim().to_ascii_lowercase();
    let bare = [".utf-8", ".utf8"].iter().find_map(|end| lower.strip_suffix(end));
    let mut parts = bare.unwrap_or(&lower).split(['-', '_']).peekable();
    let letters = |part: &str, count| part.len() == count && part.bytes().all(|b| b.is_ascii_lowercase());
    let is_area_code = |part: &str| part.len() == 3 && part.bytes().all(|b| b.is_ascii_digit());

    let language = parts.next_if(|part| letters(part, 2) || letters(part, 3));
    let script = parts.next_if(|part| letters(part, 4));
    let country = parts.next_if(|part| letters(part, 2) || is_area_code(part));
    let (Some(language), None) = (language, parts.next()) else {
        return Err(LocaleError::Form);
    };
    if language.len() == 2 && !LANGUAGES.split_whitespace().any(|known| known == language) {
        return Err(LocaleError::Language(language.to_owned()));
    }
    let script = script.map(|script| script[..1].to_ascii_uppercase() + &script[1..]);
    let tag = [Some(language.to_owned()), script, country.map(str::to_ascii_uppercase)];
    Ok(tag.into_iter().flatten().collect::<Vec<_>>().join("-"))
}
