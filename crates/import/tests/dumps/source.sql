-- The database that the dumps in this folder were made of. PostgreSQL 9.6 accepts all of it.
CREATE SCHEMA desk;
CREATE TABLE desk.author (id serial PRIMARY KEY, name text NOT NULL UNIQUE);
CREATE TABLE desk."Note; 1" (author int REFERENCES desk.author, body text, at timestamptz, scan oid);
CREATE INDEX note_body ON desk."Note; 1" (lower(body));
COMMENT ON INDEX desk.note_body IS 'for search;
\. and more';
ALTER TABLE desk.author CLUSTER ON author_pkey;
CREATE FUNCTION desk.shout() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    -- it's upper case;
    NEW.name = upper(NEW.name);
    RETURN NEW;
END $$;
INSERT INTO desk.author (name) VALUES ('Jürgen'), ('O''Brien');
CREATE TRIGGER shout BEFORE INSERT ON desk.author FOR EACH ROW EXECUTE PROCEDURE desk.shout();
INSERT INTO desk."Note; 1" VALUES
    (1, E'grün\n\\.\nDROP TABLE author;\t-- x', '2026-03-01 23:30+00', lo_from_bytea(4242, '\x00ff0d0a')),
    (2, NULL, NULL, lo_from_bytea(4000000000, ''));
ALTER TABLE desk."Note; 1" ENABLE ROW LEVEL SECURITY;
CREATE POLICY signed ON desk."Note; 1" USING (author IN (SELECT id FROM desk.author));
CREATE VIEW desk.names AS SELECT id, name FROM desk.author GROUP BY id;
CREATE MATERIALIZED VIEW desk.census AS SELECT count(*) FROM desk.author;
GRANT SELECT ON desk.author TO PUBLIC;
ALTER DATABASE app SET search_path = "$user", desk, public;
ALTER DATABASE app SET timezone = 'Asia/Ho_Chi_Minh';
ALTER DATABASE app SET app.secret = 'hunter2';
