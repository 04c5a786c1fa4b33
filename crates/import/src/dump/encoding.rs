//! Converts a dump's text to UTF-8, and detects bytes that are invalid in its encoding.

use std::borrow::Cow;
use std::io;

use super::invalid;

/// Maps each PostgreSQL encoding name to an `encoding_rs` label. The label names the same encoding or a superset of
/// it. The Korean encodings and EUC_CN are left out, because `encoding_rs` and PostgreSQL decode them differently.
const NAMES: &str = "UTF8=utf-8 SQL_ASCII=utf-8 LATIN1=iso-8859-1 LATIN2=iso-8859-2 LATIN3=iso-8859-3 LATIN4=iso-8859-4 \
    LATIN5=iso-8859-9 LATIN6=iso-8859-10 LATIN7=iso-8859-13 LATIN8=iso-8859-14 LATIN9=iso-8859-15 LATIN10=iso-8859-16 \
    ISO_8859_5=iso-8859-5 ISO_8859_6=iso-8859-6 ISO_8859_7=iso-8859-7 ISO_8859_8=iso-8859-8 KOI8R=koi8-r WIN866=ibm866 \
    WIN874=windows-874 WIN1250=windows-1250 WIN1251=windows-1251 WIN1252=windows-1252 WIN1253=windows-1253 \
    WIN1254=windows-1254 WIN1255=windows-1255 WIN1256=windows-1256 WIN1257=windows-1257 WIN1258=windows-1258 \
    EUC_JP=euc-jp SJIS=shift_jis GBK=gbk";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Encoding {
    name: &'static str,
    table: &'static encoding_rs::Encoding,
    /// The user named the encoding, because the dump does not declare one.
    is_given: bool,
}

impl Encoding {
    /// Accepts PostgreSQL's encoding names, such as `LATIN1`, and the standard names, such as `ISO-8859-1`.
    pub fn parse(text: &str) -> Result<Encoding, String> {
        let bare = |name: &str| name.replace(['-', '_'], "").to_ascii_lowercase();
        let mut names = NAMES.split(' ').filter_map(|pair| pair.split_once('='));
        let found = names.find(|(name, label)| [bare(name), bare(label)].contains(&bare(text.trim())));
        let found = found.and_then(|(name, label)| {
            Some(Encoding {
                name,
                table: encoding_rs::Encoding::for_label(label.as_bytes())?,
                is_given: false,
            })
        });
        found.ok_or_else(|| {
            format!(
                "Reeve cannot convert the encoding {text:.20}; make the dump with `pg_dump --encoding=UTF8`, or set \
                 PGCLIENTENCODING=UTF8 for a URL"
            )
        })
    }

    /// Chooses the encoding from the dump's declaration and `--encoding`.
    pub(super) fn choose(declared: Option<&str>, given: Option<Encoding>) -> io::Result<Encoding> {
        let declared = Encoding::parse(declared.unwrap_or("SQL_ASCII")).map_err(invalid)?;
        match given {
            Some(given) if declared.name == "SQL_ASCII" => Ok(Encoding { is_given: true, ..given }),
            Some(given) if given != declared => Err(invalid(format!(
                "the dump declares the encoding {}; --encoding is only for a dump in SQL_ASCII",
                declared.name
            ))),
            _ => Ok(declared),
        }
    }

    /// `None` if the bytes are not text in this encoding.
    pub(super) fn decode(self, bytes: &[u8]) -> Option<Cow<'_, str>> {
        if self.table == encoding_rs::UTF_8 || bytes.is_ascii() {
            return str::from_utf8(bytes).ok().map(Cow::Borrowed);
        }
        if self.may_be_mixed() && str::from_utf8(bytes).is_ok() {
            return None;
        }
        let text = self.table.decode_without_bom_handling_and_without_replacement(bytes)?;
        let is_control = |c: char| ('\u{80}'..='\u{9f}').contains(&c);
        match self.name {
            // `encoding_rs` decodes these two as Windows code pages, which have letters in place of control characters.
            "LATIN1" | "LATIN5" => {
                let pairs = bytes.iter().map(|byte| char::from(*byte)).zip(text.chars());
                Some(pairs.map(|(byte, c)| if is_control(byte) { byte } else { c }).collect())
            }
            // `encoding_rs` maps the bytes that a Windows code page leaves undefined to control characters.
            name if name.starts_with("WIN") && text.contains(is_control) => None,
            _ => Some(text),
        }
    }

    /// Whether `decode` should refuse rows that are already in UTF-8. A SQL_ASCII database often mixes UTF-8 with
    /// another encoding. The check is used only for the Western encodings, because their non-ASCII text is almost
    /// never valid UTF-8 by chance.
    fn may_be_mixed(self) -> bool {
        self.is_given && ["LATIN1", "LATIN9", "WIN1252"].contains(&self.name)
    }

    /// The error for bytes that `decode` refused. `places` says where in the dump those bytes are.
    pub(super) fn refusal(self, places: &str) -> io::Error {
        let name = self.name;
        invalid(match name {
            "SQL_ASCII" => format!(
                "the dump declares no encoding (SQL_ASCII), and these parts are not valid UTF-8: {places}. \
                 Name the encoding with --encoding, such as WIN1252, or correct them in the source"
            ),
            _ if self.may_be_mixed() => format!(
                "these parts are not valid {name}, or are in UTF-8 already: {places}. Correct them in the source"
            ),
            _ => format!("these parts are not valid {name}: {places}. Correct them in the source"),
        })
    }
}
