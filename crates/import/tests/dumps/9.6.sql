--
-- PostgreSQL database dump
--

-- Dumped from database version 9.6.3
-- Dumped by pg_dump version 9.6.3

SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'LATIN1';
SET standard_conforming_strings = on;
SET check_function_bodies = false;
SET client_min_messages = warning;
SET row_security = off;

--
-- Name: app; Type: DATABASE; Schema: -; Owner: postgres
--

CREATE DATABASE app WITH TEMPLATE = template0 ENCODING = 'LATIN1' LC_COLLATE = 'C' LC_CTYPE = 'C';


ALTER DATABASE app OWNER TO postgres;

\connect app

SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'LATIN1';
SET standard_conforming_strings = on;
SET check_function_bodies = false;
SET client_min_messages = warning;
SET row_security = off;

--
-- Name: desk; Type: SCHEMA; Schema: -; Owner: postgres
--

CREATE SCHEMA desk;


ALTER SCHEMA desk OWNER TO postgres;

--
-- Name: plpgsql; Type: EXTENSION; Schema: -; Owner: 
--

CREATE EXTENSION IF NOT EXISTS plpgsql WITH SCHEMA pg_catalog;


--
-- Name: EXTENSION plpgsql; Type: COMMENT; Schema: -; Owner: 
--

COMMENT ON EXTENSION plpgsql IS 'PL/pgSQL procedural language';


SET search_path = desk, pg_catalog;

--
-- Name: shout(); Type: FUNCTION; Schema: desk; Owner: postgres
--

CREATE FUNCTION shout() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    -- it's upper case;
    NEW.name = upper(NEW.name);
    RETURN NEW;
END $$;


ALTER FUNCTION desk.shout() OWNER TO postgres;

SET default_tablespace = '';

SET default_with_oids = false;

--
-- Name: Note; 1; Type: TABLE; Schema: desk; Owner: postgres
--

CREATE TABLE "Note; 1" (
    author integer,
    body text,
    at timestamp with time zone,
    scan oid
);


ALTER TABLE "Note; 1" OWNER TO postgres;

--
-- Name: author; Type: TABLE; Schema: desk; Owner: postgres
--

CREATE TABLE author (
    id integer NOT NULL,
    name text NOT NULL
);


ALTER TABLE author OWNER TO postgres;

--
-- Name: author_id_seq; Type: SEQUENCE; Schema: desk; Owner: postgres
--

CREATE SEQUENCE author_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;


ALTER TABLE author_id_seq OWNER TO postgres;

--
-- Name: author_id_seq; Type: SEQUENCE OWNED BY; Schema: desk; Owner: postgres
--

ALTER SEQUENCE author_id_seq OWNED BY author.id;


--
-- Name: census; Type: MATERIALIZED VIEW; Schema: desk; Owner: postgres
--

CREATE MATERIALIZED VIEW census AS
 SELECT count(*) AS count
   FROM author
  WITH NO DATA;


ALTER TABLE census OWNER TO postgres;

--
-- Name: names; Type: TABLE; Schema: desk; Owner: postgres
--

CREATE TABLE names (
    id integer,
    name text
);

ALTER TABLE ONLY names REPLICA IDENTITY NOTHING;


ALTER TABLE names OWNER TO postgres;

--
-- Name: author id; Type: DEFAULT; Schema: desk; Owner: postgres
--

ALTER TABLE ONLY author ALTER COLUMN id SET DEFAULT nextval('author_id_seq'::regclass);


--
-- Name: 4000000000; Type: BLOB; Schema: -; Owner: postgres
--

SELECT pg_catalog.lo_create('4000000000');


ALTER LARGE OBJECT 4000000000 OWNER TO postgres;

--
-- Name: 4242; Type: BLOB; Schema: -; Owner: postgres
--

SELECT pg_catalog.lo_create('4242');


ALTER LARGE OBJECT 4242 OWNER TO postgres;

--
-- Data for Name: Note; 1; Type: TABLE DATA; Schema: desk; Owner: postgres
--

COPY "Note; 1" (author, body, at, scan) FROM stdin;
1	grün\n\\.\nDROP TABLE author;\t-- x	2026-03-02 06:30:00+07	4242
2	\N	\N	4000000000
\.


--
-- Data for Name: author; Type: TABLE DATA; Schema: desk; Owner: postgres
--

COPY author (id, name) FROM stdin;
1	Jürgen
2	O'Brien
\.


--
-- Name: author_id_seq; Type: SEQUENCE SET; Schema: desk; Owner: postgres
--

SELECT pg_catalog.setval('author_id_seq', 2, true);


--
-- Data for Name: BLOBS; Type: BLOBS; Schema: -; Owner: 
--

SET search_path = pg_catalog;

BEGIN;

SELECT pg_catalog.lo_open('4242', 131072);
SELECT pg_catalog.lowrite(0, '\x00ff0d0a');
SELECT pg_catalog.lo_close(0);

SELECT pg_catalog.lo_open('4000000000', 131072);
SELECT pg_catalog.lo_close(0);

COMMIT;

SET search_path = desk, pg_catalog;

--
-- Name: author author_name_key; Type: CONSTRAINT; Schema: desk; Owner: postgres
--

ALTER TABLE ONLY author
    ADD CONSTRAINT author_name_key UNIQUE (name);


--
-- Name: author author_pkey; Type: CONSTRAINT; Schema: desk; Owner: postgres
--

ALTER TABLE ONLY author
    ADD CONSTRAINT author_pkey PRIMARY KEY (id);

ALTER TABLE author CLUSTER ON author_pkey;


--
-- Name: note_body; Type: INDEX; Schema: desk; Owner: postgres
--

CREATE INDEX note_body ON "Note; 1" USING btree (lower(body));


--
-- Name: INDEX note_body; Type: COMMENT; Schema: desk; Owner: postgres
--

COMMENT ON INDEX note_body IS 'for search;
\. and more';


--
-- Name: names _RETURN; Type: RULE; Schema: desk; Owner: postgres
--

CREATE RULE "_RETURN" AS
    ON SELECT TO names DO INSTEAD  SELECT author.id,
    author.name
   FROM author
  GROUP BY author.id;


--
-- Name: author shout; Type: TRIGGER; Schema: desk; Owner: postgres
--

CREATE TRIGGER shout BEFORE INSERT ON author FOR EACH ROW EXECUTE PROCEDURE shout();


--
-- Name: Note; 1 Note; 1_author_fkey; Type: FK CONSTRAINT; Schema: desk; Owner: postgres
--

ALTER TABLE ONLY "Note; 1"
    ADD CONSTRAINT "Note; 1_author_fkey" FOREIGN KEY (author) REFERENCES author(id);


--
-- Name: census; Type: MATERIALIZED VIEW DATA; Schema: desk; Owner: postgres
--

REFRESH MATERIALIZED VIEW census;


--
-- Name: Note; 1; Type: ROW SECURITY; Schema: desk; Owner: postgres
--

ALTER TABLE "Note; 1" ENABLE ROW LEVEL SECURITY;

--
-- Name: Note; 1 signed; Type: POLICY; Schema: desk; Owner: postgres
--

CREATE POLICY signed ON "Note; 1" FOR ALL TO PUBLIC USING ((author IN ( SELECT author.id
   FROM author)));


--
-- Name: author; Type: ACL; Schema: desk; Owner: postgres
--

GRANT SELECT ON TABLE author TO PUBLIC;


--
-- PostgreSQL database dump complete
--

