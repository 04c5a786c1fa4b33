//! Test cases for applying row changes to a move's copy of a database. Each case has tables, and changes that are hard
//! to apply.

pub struct Case {
    pub name: &'static str,
    /// SQL that creates the tables. It runs in both the source and the copy.
    pub tables: &'static str,
    /// Each change runs on the source in a transaction of its own. `large(x)` returns a text that is stored out of
    /// line.
    pub changes: &'static [&'static str],
}

pub const CASES: &[Case] = &[
    Case {
        name: "merged",
        tables: "CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t SELECT n, 'old' FROM generate_series(1, 5) n",
        changes: &[
            r"INSERT INTO t VALUES (6, E'it''s {a,\\b}\t\n ệ'), (7, NULL), (8, ''), (9, 'NULL')",
            "UPDATE t SET v = 'a' WHERE id IN (1, 7); UPDATE t SET v = NULL WHERE id = 1",
            "DELETE FROM t WHERE id IN (2, 8)",
            "INSERT INTO t VALUES (2, 'again')",
            "UPDATE t SET id = 0 WHERE id = 3; UPDATE t SET id = 3 WHERE id = 4; UPDATE t SET id = 4, v = 'x' WHERE id = 0",
        ],
    },
    Case {
        name: "swapped",
        tables: "CREATE TABLE t (id int PRIMARY KEY, bed int UNIQUE, scan text);
            INSERT INTO t VALUES (1, 1, large(1)), (2, 2, large(2)), (3, 3, 'small');
            CREATE TABLE deferred (id int PRIMARY KEY DEFERRABLE, v text); ALTER TABLE deferred REPLICA IDENTITY FULL;
            INSERT INTO deferred VALUES (1, 'a'), (2, 'b')",
        changes: &[
            "UPDATE t SET bed = 0 WHERE id = 1; UPDATE t SET bed = 1 WHERE id = 2; UPDATE t SET bed = 2 WHERE id = 3;
             UPDATE t SET bed = 3 WHERE id = 1",
            "UPDATE deferred SET id = 3 - id",
        ],
    },
    Case {
        name: "keyless",
        tables: r#"CREATE TABLE t (n int, j json, p point, x xml, b bool, c char(3)); ALTER TABLE t REPLICA IDENTITY FULL;
            INSERT INTO t SELECT 1, '{"a":  1}', '(1,2)', '<a/>', true, 'x' FROM generate_series(1, 4);
            INSERT INTO t SELECT FROM generate_series(1, 3); INSERT INTO t (c) VALUES ('')"#,
        changes: &[
            "DELETE FROM t WHERE ctid IN (SELECT ctid FROM t WHERE n = 1 LIMIT 2)",
            "UPDATE t SET n = 2 WHERE ctid = (SELECT ctid FROM t WHERE c IS NULL LIMIT 1)",
            "INSERT INTO t (n) VALUES (3), (3), (3)",
            "DELETE FROM t WHERE ctid IN (SELECT ctid FROM t WHERE n = 3 LIMIT 2)",
            "UPDATE t SET b = b",
        ],
    },
    Case {
        name: "loose",
        tables: "CREATE COLLATION blind (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
            CREATE TABLE t (n numeric, c citext, b text COLLATE blind); ALTER TABLE t REPLICA IDENTITY FULL;
            INSERT INTO t VALUES (1.0, 'a', 'a'), (1.00, 'a', 'a'), (1.0, 'A', 'a'), (1.0, 'a', 'A'), (NULL, 'n', 'n');
            CREATE TABLE indexed AS TABLE t; CREATE INDEX ON indexed (c, n, b); ALTER TABLE indexed REPLICA IDENTITY FULL;
            CREATE TABLE keyed (n numeric, c citext, b text COLLATE blind, v int, PRIMARY KEY (n, c, b));
            INSERT INTO keyed VALUES (1.0, 'a', 'a', 1)",
        changes: &[
            "DELETE FROM t WHERE n::text = '1.00' OR ascii(c) = 65; DELETE FROM indexed WHERE n::text = '1.00' OR ascii(c) = 65",
            "UPDATE t SET n = 2 WHERE ascii(b) = 65; UPDATE indexed SET n = 2 WHERE ascii(b) = 65 OR n IS NULL",
            "UPDATE keyed SET n = 1.00",
            "UPDATE keyed SET c = 'A', b = 'A'",
            "UPDATE keyed SET v = 2",
        ],
    },
    Case {
        name: "toast",
        tables: "CREATE TABLE t (id int PRIMARY KEY, a text, b text, n int);
            INSERT INTO t SELECT n, large(n), large(-n), 0 FROM generate_series(1, 4) n;
            CREATE TABLE keyless AS TABLE t; ALTER TABLE keyless REPLICA IDENTITY FULL;
            CREATE TABLE long_key (id text PRIMARY KEY, a text, n int); ALTER TABLE long_key ALTER id SET STORAGE EXTERNAL;
            INSERT INTO long_key VALUES (repeat('k', 2500), large(1), 0)",
        changes: &[
            "UPDATE t SET n = 1; UPDATE t SET a = large(9) WHERE id = 1; UPDATE t SET b = NULL WHERE id = 2",
            "UPDATE t SET n = 2",
            "UPDATE t SET id = 13 WHERE id = 3",
            "INSERT INTO t VALUES (3, large(7), large(8), 0)",
            "UPDATE t SET id = 5, n = 5 WHERE id = 3",
            "UPDATE keyless SET n = 1",
            "UPDATE long_key SET n = 1",
            "UPDATE long_key SET id = repeat('j', 2500)",
            "UPDATE long_key SET n = 2",
        ],
    },
    Case {
        name: "computed",
        tables: "CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, twice int GENERATED ALWAYS AS (n * 2) STORED, n int);
            CREATE TABLE other (code text PRIMARY KEY, id int GENERATED ALWAYS AS IDENTITY, n int);
            CREATE TABLE only_key (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY);
            CREATE TABLE keyless (n int, twice int GENERATED ALWAYS AS (n * 2) STORED); ALTER TABLE keyless REPLICA IDENTITY FULL;
            INSERT INTO t (n) VALUES (1), (2); INSERT INTO other (code) VALUES ('a'); INSERT INTO keyless VALUES (1), (2)",
        changes: &[
            "INSERT INTO t (n) VALUES (3); INSERT INTO only_key DEFAULT VALUES",
            "UPDATE t SET n = n + 10; UPDATE t SET id = DEFAULT WHERE id = 1",
            "UPDATE other SET n = 1, id = DEFAULT; UPDATE only_key SET id = DEFAULT",
            "UPDATE keyless SET n = 5 WHERE n = 1",
        ],
    },
    Case {
        name: "inherited",
        tables: "CREATE TABLE parent (id int PRIMARY KEY, v text); CREATE TABLE child (PRIMARY KEY (id)) INHERITS (parent);
            INSERT INTO parent VALUES (1, 'p'), (2, 'p'); INSERT INTO child VALUES (1, 'c'), (2, 'c');
            CREATE TABLE whole (id int PRIMARY KEY, v text) PARTITION BY RANGE (id);
            CREATE TABLE low PARTITION OF whole FOR VALUES FROM (0) TO (10);
            CREATE TABLE high (gone int, v text, id int NOT NULL); ALTER TABLE high DROP gone;
            ALTER TABLE whole ATTACH PARTITION high FOR VALUES FROM (10) TO (20); INSERT INTO whole VALUES (1, 'a'), (11, 'b')",
        changes: &[
            "UPDATE ONLY parent SET v = 'q' WHERE id = 1; DELETE FROM ONLY parent WHERE id = 2",
            "TRUNCATE ONLY parent",
            "UPDATE whole SET id = 12 WHERE id = 1; UPDATE whole SET v = 'c' WHERE id = 11",
        ],
    },
    Case {
        name: "truncated",
        tables: "CREATE TABLE a (id int PRIMARY KEY); CREATE TABLE b (id int PRIMARY KEY REFERENCES a ON DELETE CASCADE);
            CREATE TABLE c (id int PRIMARY KEY); CREATE UNLOGGED TABLE cache (id int REFERENCES c);
            CREATE TABLE d (id int PRIMARY KEY); CREATE TABLE whole (id int PRIMARY KEY REFERENCES d) PARTITION BY LIST (id);
            CREATE TABLE part PARTITION OF whole DEFAULT;
            INSERT INTO a VALUES (1), (2); INSERT INTO b VALUES (1), (2); INSERT INTO c VALUES (1); INSERT INTO d VALUES (1);
            INSERT INTO whole VALUES (1)",
        changes: &[
            "DELETE FROM a WHERE id = 1",
            "INSERT INTO a VALUES (3); TRUNCATE a CASCADE; INSERT INTO a VALUES (2)",
            "TRUNCATE c, d CASCADE; INSERT INTO c VALUES (1)",
        ],
    },
    Case {
        name: "odd",
        tables: r#"CREATE TABLE empty (); ALTER TABLE empty REPLICA IDENTITY FULL; INSERT INTO empty SELECT FROM generate_series(1, 3);
            CREATE TABLE "a ""b"".c" ("t" int NOT NULL, "s" text, "id" text, "new ""x" text);
            CREATE UNIQUE INDEX chosen ON "a ""b"".c" (t) INCLUDE (s); ALTER TABLE "a ""b"".c" REPLICA IDENTITY USING INDEX chosen;
            CREATE TABLE kept (id int PRIMARY KEY, v int UNIQUE); INSERT INTO kept VALUES (1, 1);
            REVOKE DELETE ON kept FROM CURRENT_USER, {tenant}"#,
        changes: &[
            "DELETE FROM empty WHERE ctid IN (SELECT ctid FROM empty LIMIT 2)",
            "INSERT INTO empty SELECT FROM generate_series(1, 4)",
            r#"INSERT INTO "a ""b"".c" VALUES (1, 's', 'i', 'n')"#,
            r#"UPDATE "a ""b"".c" SET "new ""x" = 'm'"#,
            "UPDATE kept SET v = 2",
        ],
    },
    Case {
        name: "types",
        tables: "CREATE TYPE mood AS ENUM ('sad', 'ok'); CREATE DOMAIN feeling AS mood NOT NULL; CREATE TYPE pair AS (a int, b text);
            CREATE TABLE t (k feeling, c char(4), b bit(3), v varchar(5), a int[], p pair, PRIMARY KEY (k, c, b, v, a, p),
                moods feeling[], bits varbit(5)[], i interval, f float8, r real, m money, d date, z timestamptz, y bytea,
                n numeric(5, 2), q \"char\", e inet, g int4range, s tsvector, o regclass, j jsonb);
            CREATE TABLE keyless (LIKE t); ALTER TABLE keyless REPLICA IDENTITY FULL",
        changes: &[
            r#"INSERT INTO t VALUES ('ok', 'ab', '101', 'xy ', '[0:1]={1,NULL}', (1, 'a "b"'), '{sad}', '{10,111}', '-1 day +02:03:04.5',
                0.1::float8 + 0.2, '-0', 12.34, '2024-02-03', '2024-02-03 04:05:06.789+07', '\x00ff', 1.5, 'q', '10.0.0.1', '[1,3)',
                'a:1 b', 't', '{"a": 1.50}')"#,
            "INSERT INTO keyless TABLE t",
            "UPDATE t SET n = 2; UPDATE keyless SET n = 2",
        ],
    },
    Case {
        name: "checked",
        tables: "CREATE DOMAIN dose AS int; CREATE TABLE t (id int PRIMARY KEY, d dose, ds dose[], n int);
            INSERT INTO t VALUES (1, -1, '{-1}', -1), (2, 1, '{}', -1);
            ALTER DOMAIN dose ADD CONSTRAINT positive CHECK (VALUE > 0) NOT VALID; COMMENT ON CONSTRAINT positive ON DOMAIN dose IS 'why';
            ALTER TABLE t ADD CHECK (n >= 0) NOT VALID;
            CREATE TABLE bed (id int PRIMARY KEY, ward int); CREATE TABLE ward (id int PRIMARY KEY);
            CREATE FUNCTION is_ward(int) RETURNS bool LANGUAGE sql AS 'SELECT $1 IN (TABLE ward)';
            ALTER TABLE bed ADD CHECK (is_ward(ward));
            CREATE FUNCTION inner_one(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1; END';
            CREATE FUNCTION outer_one(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN inner_one($1); END';
            CREATE TABLE indexed (id int PRIMARY KEY); CREATE INDEX ON indexed (outer_one(id))",
        changes: &[
            "UPDATE t SET n = 1 WHERE id = 1; DELETE FROM t WHERE id = 2",
            "INSERT INTO ward VALUES (1); INSERT INTO bed VALUES (1, 1); DELETE FROM ward",
            "INSERT INTO indexed VALUES (1)",
        ],
    },
    Case {
        name: "triggered",
        tables: "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE log (what text);
            CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log VALUES (TG_NAME); RETURN NULL; END';
            CREATE TRIGGER plain AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION note();
            CREATE TRIGGER always AFTER INSERT OR DELETE OR TRUNCATE ON t EXECUTE FUNCTION note();
            CREATE TRIGGER replica AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION note();
            CREATE RULE noted AS ON DELETE TO t DO ALSO INSERT INTO log VALUES ('rule');
            ALTER TABLE t ENABLE ALWAYS TRIGGER always, ENABLE REPLICA TRIGGER replica, ENABLE ALWAYS RULE noted",
        changes: &[
            "INSERT INTO t VALUES (1), (2)",
            "DELETE FROM t WHERE id = 1",
            "TRUNCATE t, log; INSERT INTO t VALUES (3)",
        ],
    },
];

/// Only an account with the capability `bypass_rls` can load a table with forced row security.
pub const FORCED_ROW_SECURITY: Case = Case {
    name: "secured",
    tables: "CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1), (2, 2);
        ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; CREATE POLICY nothing ON t USING (false)",
    changes: &["INSERT INTO t VALUES (3, 3); UPDATE t SET v = 0 WHERE id = 1; DELETE FROM t WHERE id = 2"],
};
