//! Determines the name of a statement's command, such as "DROP TABLE". The name is made of known keywords only, so it
//! cannot reveal any data.

const VERBS: &str = "abort alter analyse analyze begin call checkpoint close cluster comment commit copy create \
    deallocate declare delete discard do drop end execute explain fetch grant import insert listen load lock merge \
    move notify prepare reassign refresh reindex release reset revoke rollback savepoint security select set show \
    start table truncate unlisten update vacuum values with";

/// Keywords that can appear between CREATE and the object type.
const MODIFIERS: &str =
    "or replace temp temporary unlogged global local unique recursive constraint trusted procedural";

/// The object types. The first match wins, so `operator class` must come before `operator`.
const OBJECTS: &str = "access method,aggregate,cast,collation,conversion,database,default privileges,domain,\
    event trigger,extension,foreign data wrapper,foreign table,function,group,index,language,large object,\
    materialized view,operator class,operator family,operator,owned,policy,procedure,publication,role,routine,rule,\
    schema,sequence,server,statistics,subscription,system,table,tablespace,text search configuration,\
    text search dictionary,text search parser,text search template,transform,trigger,type,user mapping,user,view";

/// How the audit log classifies a statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    Ddl,
    /// A statement that changes roles or privileges.
    Role,
    #[default]
    Statement,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Ddl => "ddl",
            Kind::Role => "role",
            Kind::Statement => "statement",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Command {
    pub kind: Kind,
    /// The command's name, such as "DROP TABLE".
    pub action: String,
}

impl Command {
    /// Classifies a statement by its first words. `creates_table` is true if the statement contains CREATE, or an INTO
    /// that is not part of INSERT or MERGE.
    pub fn of(words: &[String], creates_table: bool) -> Command {
        let verb = words.first().map_or("", String::as_str);
        let (kind, action) = match verb {
            "create" | "alter" | "drop" => match object(&words[1..]) {
                "role" | "user" | "group" => (Kind::Role, format!("{verb} role")),
                object @ ("default privileges" | "owned") => (Kind::Role, format!("{verb} {object}")),
                object => (Kind::Ddl, format!("{verb} {object}")),
            },
            "grant" | "revoke" => (Kind::Role, verb.to_owned()),
            "reassign" => (Kind::Role, "reassign owned".to_owned()),
            "comment" | "cluster" | "do" => (Kind::Ddl, verb.to_owned()),
            "security" => (Kind::Ddl, "security label".to_owned()),
            "refresh" => (Kind::Ddl, "refresh materialized view".to_owned()),
            "import" => (Kind::Ddl, "import foreign schema".to_owned()),
            "select" | "with" | "explain" | "prepare" if creates_table => {
                (Kind::Ddl, "select into".to_owned())
            }
            verb if VERBS.split(' ').any(|known| known == verb) => (Kind::Statement, verb.to_owned()),
            _ => (Kind::Statement, "other".to_owned()),
        };
        let action = action.trim_end().to_ascii_uppercase();
        Command { kind, action }
    }
}

/// Finds the commands that change rows inside another statement, such as the DELETE in a WITH.
#[derive(Default)]
pub(super) struct Changes {
    found: Vec<&'static str>,
    /// The previous token, if it is a verb that may begin a command that changes rows.
    verb: Option<&'static str>,
    /// True if the next word cannot begin a command, even if it is UPDATE or DELETE. After a token such as `FOR` or
    /// `AS`, the next word is a name or part of a clause.
    is_in_clause: bool,
}

impl Changes {
    pub(super) fn read(&mut self, token: &str, is_name: bool) {
        let is = |word: &str| token.eq_ignore_ascii_case(word);
        let begins = |verb: &&str| match *verb {
            "DELETE" => is("from"),
            "UPDATE" => is_name && !is("from"),
            _ => is("into"),
        };
        let new = self.verb.filter(begins).filter(|verb| !self.found.contains(verb));
        self.found.extend(new);
        let verb = ["DELETE", "UPDATE", "INSERT", "MERGE"].into_iter().find(|verb| is(verb));
        self.verb = verb.filter(|_| !self.is_in_clause);
        self.is_in_clause = ["select", "as", "for", "do", "key", "on", "then", ",", "."].into_iter().any(is);
    }

    /// Returns the nested commands that change rows, such as "DELETE". For a WITH or EXPLAIN ANALYZE statement, the
    /// first nested command is not returned, but replaces `command.action`.
    pub(super) fn apply(self, command: &mut Command, words: &[String]) -> Vec<String> {
        let is_analyzed = words.iter().any(|word| word == "analyze" || word == "analyse");
        let runs_them = match words.first().map_or("", String::as_str) {
            "with" | "copy" => true,
            "explain" => is_analyzed,
            _ => command.action == "CREATE TABLE",
        };
        let mut found = self.found.into_iter().filter(|_| runs_them).map(str::to_owned);
        if matches!(command.action.as_str(), "WITH" | "EXPLAIN")
            && let Some(first) = found.next()
        {
            command.action = first;
        }
        found.collect()
    }
}

fn object(words: &[String]) -> &'static str {
    let is_modifier = |word: &&String| MODIFIERS.split(' ').any(|known| known == word.as_str());
    let words = &words[words.iter().take_while(is_modifier).count()..];
    let begins = |object: &&str| {
        let mut parts = object.split(' ').enumerate();
        parts.all(|(at, part)| words.get(at).is_some_and(|word| word == part))
    };
    OBJECTS.split(',').find(begins).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::Kind::*;
    use crate::sql::statements;

    #[test]
    fn commands_are_named_as_postgresql_names_them() {
        for (text, kind, action) in [
            ("drop table if exists t", Ddl, "DROP TABLE"),
            ("CREATE OR REPLACE TEMP VIEW v AS SELECT 1", Ddl, "CREATE VIEW"),
            ("/* x */ CREATE UNIQUE INDEX ON t (a)", Ddl, "CREATE INDEX"),
            ("DROP MATERIALIZED VIEW v", Ddl, "DROP MATERIALIZED VIEW"),
            ("CREATE USER MAPPING FOR u SERVER s", Ddl, "CREATE USER MAPPING"),
            ("CREATE DEFAULT CONVERSION c", Ddl, "CREATE"),
            ("ALTER USER u PASSWORD 'x'", Role, "ALTER ROLE"),
            ("ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO r", Role, "ALTER DEFAULT PRIVILEGES"),
            ("REVOKE a FROM b", Role, "REVOKE"),
            ("REASSIGN OWNED BY a TO b", Role, "REASSIGN OWNED"),
            ("DO $$ BEGIN END $$", Ddl, "DO"),
            ("SECURITY LABEL ON TABLE t IS 'x'", Ddl, "SECURITY LABEL"),
            ("REFRESH MATERIALIZED VIEW v", Ddl, "REFRESH MATERIALIZED VIEW"),
            ("IMPORT FOREIGN SCHEMA a FROM SERVER s INTO b", Ddl, "IMPORT FOREIGN SCHEMA"),
            ("(SELECT a INTO b FROM c)", Ddl, "SELECT INTO"),
            ("EXPLAIN ANALYZE CREATE TABLE t AS SELECT 1", Ddl, "SELECT INTO"),
            ("WITH a AS (SELECT 1) INSERT INTO b TABLE a", Statement, "INSERT"),
            ("WITH a AS (SELECT 1) DELETE FROM b", Statement, "DELETE"),
            ("WITH a AS (UPDATE b SET c = 1) SELECT 1", Statement, "UPDATE"),
            ("WITH a AS (TABLE b FOR UPDATE OF b) SELECT delete FROM a", Statement, "WITH"),
            ("EXPLAIN (ANALYZE) DELETE FROM b", Statement, "DELETE"),
            ("EXPLAIN DELETE FROM b", Statement, "EXPLAIN"),
            ("select 1", Statement, "SELECT"),
            ("alice", Statement, "OTHER"),
            ("1", Statement, "OTHER"),
        ] {
            let command = statements(text, true, &|_| true).remove(0).command;
            assert_eq!((command.kind, command.action.as_str()), (kind, action), "{text}");
        }
    }
}
