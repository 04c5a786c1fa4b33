//! Finds the files of a push that give a role a password. Reeve skips such a statement, but stores the file.

use reeve_client::v1;
use reeve_domain::consequence::{Consequence, Kind, some_names};
use reeve_schema::Folder;
use reeve_schema::lexer::{Class, Lexer, Token};

use super::current_user::is_stored;

/// Leaves out the files that `channel` already has.
pub(super) fn consequence(folder: &Folder, channel: &v1::SchemaChannel) -> Option<Consequence> {
    let all = folder.bootstrap.iter().chain(&folder.versions).chain(&folder.repeatables).chain(&folder.seeds);
    let mut paths = Vec::new();
    for one in all {
        for file in [&one.file].into_iter().chain(&one.down_file) {
            if sets_password(&String::from_utf8_lossy(&file.bytes)) && !is_stored(one, channel) {
                paths.push(&file.path);
            }
        }
    }
    (!paths.is_empty()).then(|| {
        Kind::StoredSecret.because(format!(
            "{}: everyone who may read the channel sees the role's password. Reeve does not use it, so remove it",
            some_names(&paths)
        ))
    })
}

/// Whether the text creates or alters a role with a literal password, also in a block or a string.
fn sets_password(text: &str) -> bool {
    if !text.to_ascii_lowercase().contains("password") {
        return false;
    }
    let (mut previous, mut is_about_role) = (None::<Token<'_>>, false);
    for token in Lexer::new(text).filter(|token| token.class != Class::Comment) {
        let follows = |word: &str| previous.is_some_and(|previous| previous.is(word));
        if matches!(token.class, Class::String | Class::DollarString) {
            let value = token.value();
            // A placeholder of Flyway, or of format(), is no password.
            let is_literal = !value.starts_with("${") && !["", "%s"].contains(&value.as_str());
            if (is_about_role && follows("password") && is_literal) || sets_password(&value) {
                return true;
            }
        } else if token.is(";") {
            is_about_role = false;
        } else if follows("create") || follows("alter") {
            is_about_role |= token.is("role") || token.is("user") || token.is("group");
        }
        previous = Some(token);
    }
    false
}

#[cfg(test)]
mod tests {
    use super::sets_password;

    #[test]
    fn only_a_literal_password_of_a_role_counts() {
        for (sql, expected) in [
            ("CREATE ROLE report LOGIN PASSWORD 'x';", true),
            ("alter user report encrypted password /* old */ $$x$$", true),
            ("DO $$ BEGIN EXECUTE 'CREATE USER a PASSWORD ''x'''; END $$", true),
            ("DO $$ BEGIN EXECUTE format('CREATE USER a PASSWORD %L', given); END $$", false),
            ("CREATE ROLE a PASSWORD NULL; CREATE ROLE b PASSWORD '${secret}'", false),
            ("CREATE ROLE a; CREATE TABLE t (password text DEFAULT 'x')", false),
        ] {
            assert_eq!(sets_password(sql), expected, "{sql}");
        }
    }
}
