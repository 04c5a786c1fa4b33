--
-- PostgreSQL database dump
--

\restrict tbp8c79QL2evvVJ3xdjdKBFWq6dUF3ANCZdBrKRShquNL6Wy8Uh92oPa04YP8z6

-- Dumped from database version 18.6
-- Dumped by pg_dump version 18.6

SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET transaction_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

DROP DATABASE app;
--
-- Name: app; Type: DATABASE; Schema: -; Owner: postgres
--

CREATE DATABASE app WITH TEMPLATE = template0 ENCODING = 'UTF8' LOCALE_PROVIDER = icu LOCALE = 'C' ICU_LOCALE = 'vi-VN';


ALTER DATABASE app OWNER TO postgres;

\unrestrict tbp8c79QL2evvVJ3xdjdKBFWq6dUF3ANCZdBrKRShquNL6Wy8Uh92oPa04YP8z6
\connect app
\restrict tbp8c79QL2evvVJ3xdjdKBFWq6dUF3ANCZdBrKRShquNL6Wy8Uh92oPa04YP8z6

SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET transaction_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

--
-- Name: app; Type: DATABASE PROPERTIES; Schema: -; Owner: postgres
--

ALTER DATABASE app SET search_path TO '$user', 'desk', 'public';
ALTER DATABASE app SET "TimeZone" TO 'Asia/Ho_Chi_Minh';
ALTER DATABASE app SET "app.secret" TO 'hunter2';


\unrestrict tbp8c79QL2evvVJ3xdjdKBFWq6dUF3ANCZdBrKRShquNL6Wy8Uh92oPa04YP8z6
\connect app
\restrict tbp8c79QL2evvVJ3xdjdKBFWq6dUF3ANCZdBrKRShquNL6Wy8Uh92oPa04YP8z6

SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET transaction_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

--
-- Name: desk; Type: SCHEMA; Schema: -; Owner: postgres
--

CREATE SCHEMA desk;


ALTER SCHEMA desk OWNER TO postgres;

--
-- Name: shout(); Type: FUNCTION; Schema: desk; Owner: postgres
--

CREATE FUNCTION desk.shout() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    -- it's upper case;
    NEW.name = upper(NEW.name);
    RETURN NEW;
END $$;


ALTER FUNCTION desk.shout() OWNER TO postgres;

SET default_tablespace = '';

SET default_table_access_method = heap;

--
-- Name: Note; 1; Type: TABLE; Schema: desk; Owner: postgres
--

CREATE TABLE desk."Note; 1" (
    author integer,
    body text,
    at timestamp with time zone,
    scan oid
);


ALTER TABLE desk."Note; 1" OWNER TO postgres;

--
-- Name: author; Type: TABLE; Schema: desk; Owner: postgres
--

CREATE TABLE desk.author (
    id integer NOT NULL,
    name text NOT NULL
);


ALTER TABLE desk.author OWNER TO postgres;

--
-- Name: author_id_seq; Type: SEQUENCE; Schema: desk; Owner: postgres
--

CREATE SEQUENCE desk.author_id_seq
    AS integer
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;


ALTER SEQUENCE desk.author_id_seq OWNER TO postgres;

--
-- Name: author_id_seq; Type: SEQUENCE OWNED BY; Schema: desk; Owner: postgres
--

ALTER SEQUENCE desk.author_id_seq OWNED BY desk.author.id;


--
-- Name: census; Type: MATERIALIZED VIEW; Schema: desk; Owner: postgres
--

CREATE MATERIALIZED VIEW desk.census AS
 SELECT count(*) AS count
   FROM desk.author
  WITH NO DATA;


ALTER MATERIALIZED VIEW desk.census OWNER TO postgres;

--
-- Name: names; Type: VIEW; Schema: desk; Owner: postgres
--

CREATE VIEW desk.names AS
SELECT
    NULL::integer AS id,
    NULL::text AS name;


ALTER VIEW desk.names OWNER TO postgres;

--
-- Name: author id; Type: DEFAULT; Schema: desk; Owner: postgres
--

ALTER TABLE ONLY desk.author ALTER COLUMN id SET DEFAULT nextval('desk.author_id_seq'::regclass);


--
-- Data for Name: Note; 1; Type: TABLE DATA; Schema: desk; Owner: postgres
--

COPY desk."Note; 1" (author, body, at, scan) FROM stdin;
1	grün\n\\.\nDROP TABLE author;\t-- x	2026-03-02 06:30:00+07	4242
2	\N	\N	4000000000
\.


--
-- Data for Name: author; Type: TABLE DATA; Schema: desk; Owner: postgres
--

COPY desk.author (id, name) FROM stdin;
1	Jürgen
2	O'Brien
\.


--
-- Name: author_id_seq; Type: SEQUENCE SET; Schema: desk; Owner: postgres
--

SELECT pg_catalog.setval('desk.author_id_seq', 2, true);


--
-- Name: 4242..4000000000; Type: BLOB METADATA; Schema: -; Owner: postgres
--

SELECT pg_catalog.lo_create('4242');
SELECT pg_catalog.lo_create('4000000000');

ALTER LARGE OBJECT 4242 OWNER TO postgres;
ALTER LARGE OBJECT 4000000000 OWNER TO postgres;

--
-- Data for Name: 4242..4000000000; Type: BLOBS; Schema: -; Owner: postgres
--

BEGIN;

SELECT pg_catalog.lo_open('4242', 131072);
SELECT pg_catalog.lowrite(0, '\x00ff0d0a');
SELECT pg_catalog.lo_close(0);

SELECT pg_catalog.lo_open('4000000000', 131072);
SELECT pg_catalog.lo_close(0);

COMMIT;

--
-- Statistics for Name: Note; 1; Type: STATISTICS DATA; Schema: desk; Owner: -
--

SELECT * FROM pg_catalog.pg_restore_relation_stats(
	'version', '180006'::integer,
	'schemaname', 'desk',
	'relname', 'Note; 1',
	'relpages', '0'::integer,
	'reltuples', '-1'::real,
	'relallvisible', '0'::integer,
	'relallfrozen', '0'::integer
);


--
-- Statistics for Name: author; Type: STATISTICS DATA; Schema: desk; Owner: -
--

SELECT * FROM pg_catalog.pg_restore_relation_stats(
	'version', '180006'::integer,
	'schemaname', 'desk',
	'relname', 'author',
	'relpages', '0'::integer,
	'reltuples', '-1'::real,
	'relallvisible', '0'::integer,
	'relallfrozen', '0'::integer
);


--
-- Name: author author_name_key; Type: CONSTRAINT; Schema: desk; Owner: postgres
--

ALTER TABLE ONLY desk.author
    ADD CONSTRAINT author_name_key UNIQUE (name);


--
-- Name: author author_pkey; Type: CONSTRAINT; Schema: desk; Owner: postgres
--

ALTER TABLE ONLY desk.author
    ADD CONSTRAINT author_pkey PRIMARY KEY (id);

ALTER TABLE desk.author CLUSTER ON author_pkey;


--
-- Name: note_body; Type: INDEX; Schema: desk; Owner: postgres
--

CREATE INDEX note_body ON desk."Note; 1" USING btree (lower(body));


--
-- Name: INDEX note_body; Type: COMMENT; Schema: desk; Owner: postgres
--

COMMENT ON INDEX desk.note_body IS 'for search;
\. and more';


--
-- Name: names _RETURN; Type: RULE; Schema: desk; Owner: postgres
--

CREATE OR REPLACE VIEW desk.names AS
 SELECT id,
    name
   FROM desk.author
  GROUP BY id;


--
-- Name: author shout; Type: TRIGGER; Schema: desk; Owner: postgres
--

CREATE TRIGGER shout BEFORE INSERT ON desk.author FOR EACH ROW EXECUTE FUNCTION desk.shout();


--
-- Name: Note; 1 Note; 1_author_fkey; Type: FK CONSTRAINT; Schema: desk; Owner: postgres
--

ALTER TABLE ONLY desk."Note; 1"
    ADD CONSTRAINT "Note; 1_author_fkey" FOREIGN KEY (author) REFERENCES desk.author(id);


--
-- Name: Note; 1; Type: ROW SECURITY; Schema: desk; Owner: postgres
--

ALTER TABLE desk."Note; 1" ENABLE ROW LEVEL SECURITY;

--
-- Name: Note; 1 signed; Type: POLICY; Schema: desk; Owner: postgres
--

CREATE POLICY signed ON desk."Note; 1" USING ((author IN ( SELECT author.id
   FROM desk.author)));


--
-- Name: TABLE author; Type: ACL; Schema: desk; Owner: postgres
--

GRANT SELECT ON TABLE desk.author TO PUBLIC;


--
-- Statistics for Name: author_name_key; Type: STATISTICS DATA; Schema: desk; Owner: -
--

SELECT * FROM pg_catalog.pg_restore_relation_stats(
	'version', '180006'::integer,
	'schemaname', 'desk',
	'relname', 'author_name_key',
	'relpages', '1'::integer,
	'reltuples', '0'::real,
	'relallvisible', '0'::integer,
	'relallfrozen', '0'::integer
);


--
-- Statistics for Name: author_pkey; Type: STATISTICS DATA; Schema: desk; Owner: -
--

SELECT * FROM pg_catalog.pg_restore_relation_stats(
	'version', '180006'::integer,
	'schemaname', 'desk',
	'relname', 'author_pkey',
	'relpages', '1'::integer,
	'reltuples', '0'::real,
	'relallvisible', '0'::integer,
	'relallfrozen', '0'::integer
);


--
-- Name: census; Type: MATERIALIZED VIEW DATA; Schema: desk; Owner: postgres
--

REFRESH MATERIALIZED VIEW desk.census;


--
-- Statistics for Name: census; Type: STATISTICS DATA; Schema: desk; Owner: -
--

SELECT * FROM pg_catalog.pg_restore_relation_stats(
	'version', '180006'::integer,
	'schemaname', 'desk',
	'relname', 'census',
	'relpages', '0'::integer,
	'reltuples', '-1'::real,
	'relallvisible', '0'::integer,
	'relallfrozen', '0'::integer
);


--
-- Statistics for Name: note_body; Type: STATISTICS DATA; Schema: desk; Owner: -
--

SELECT * FROM pg_catalog.pg_restore_relation_stats(
	'version', '180006'::integer,
	'schemaname', 'desk',
	'relname', 'note_body',
	'relpages', '1'::integer,
	'reltuples', '0'::real,
	'relallvisible', '0'::integer,
	'relallfrozen', '0'::integer
);


--
-- PostgreSQL database dump complete
--

\unrestrict tbp8c79QL2evvVJ3xdjdKBFWq6dUF3ANCZdBrKRShquNL6Wy8Uh92oPa04YP8z6

