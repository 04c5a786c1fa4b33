--
-- PostgreSQL database dump
--

\restrict shTleiWnkyNHlezclelzKsJIh4rH39Vc9nexF8P2iptp3yuHe6FhOamGxPO2yYI

-- Dumped from database version 15.18 (Debian 15.18-0+deb12u1)
-- Dumped by pg_dump version 15.18 (Debian 15.18-0+deb12u1)

SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

DROP POLICY IF EXISTS p ON public.invoice;
ALTER TABLE IF EXISTS care.line DROP CONSTRAINT IF EXISTS line_inv_fkey;
DROP TRIGGER IF EXISTS t ON public.invoice;
CREATE OR REPLACE VIEW public.named AS
SELECT
    NULL::integer AS id,
    NULL::public.mood AS m;
DROP RULE IF EXISTS r ON care.line1;
DROP STATISTICS IF EXISTS public.st;
DROP INDEX IF EXISTS care.line_inv_idx;
ALTER TABLE IF EXISTS public.invoice DROP CONSTRAINT IF EXISTS nv;
DROP MATERIALIZED VIEW IF EXISTS public.mv;
ALTER TABLE IF EXISTS ONLY public.invoice DROP CONSTRAINT IF EXISTS invoice_pkey;
ALTER TABLE IF EXISTS public.invoice ALTER COLUMN id DROP DEFAULT;
DROP VIEW IF EXISTS public.named;
DROP SEQUENCE IF EXISTS public.invoice_id_seq;
DROP TABLE IF EXISTS public.invoice;
DROP TABLE IF EXISTS care.line1;
DROP TABLE IF EXISTS care.line;
DROP TEXT SEARCH CONFIGURATION IF EXISTS public.cfg;
DROP OPERATOR IF EXISTS public.!!! (NONE, public.mood);
DROP AGGREGATE IF EXISTS public.s(integer);
DROP CAST IF EXISTS (public.mood AS integer);
DROP FUNCTION IF EXISTS public.f(public.mood);
DROP DOMAIN IF EXISTS public.pos;
DROP TYPE IF EXISTS public.mood;
DROP EXTENSION IF EXISTS moddatetime;
DROP EXTENSION IF EXISTS citext;
DROP COLLATION IF EXISTS public.co;
DROP SCHEMA IF EXISTS tools;
DROP SCHEMA IF EXISTS care;
--
-- Name: care; Type: SCHEMA; Schema: -; Owner: -
--

CREATE SCHEMA care;


--
-- Name: tools; Type: SCHEMA; Schema: -; Owner: -
--

CREATE SCHEMA tools;


--
-- Name: co; Type: COLLATION; Schema: public; Owner: -
--

CREATE COLLATION public.co (provider = libc, locale = 'C');


--
-- Name: citext; Type: EXTENSION; Schema: -; Owner: -
--

CREATE EXTENSION IF NOT EXISTS citext WITH SCHEMA public;


--
-- Name: EXTENSION citext; Type: COMMENT; Schema: -; Owner: -
--

COMMENT ON EXTENSION citext IS 'data type for case-insensitive character strings';


--
-- Name: moddatetime; Type: EXTENSION; Schema: -; Owner: -
--

CREATE EXTENSION IF NOT EXISTS moddatetime WITH SCHEMA tools;


--
-- Name: EXTENSION moddatetime; Type: COMMENT; Schema: -; Owner: -
--

COMMENT ON EXTENSION moddatetime IS 'functions for tracking last modification time';


--
-- Name: mood; Type: TYPE; Schema: public; Owner: -
--

CREATE TYPE public.mood AS ENUM (
    'a'
);


--
-- Name: pos; Type: DOMAIN; Schema: public; Owner: -
--

CREATE DOMAIN public.pos AS integer
	CONSTRAINT pos_check CHECK ((VALUE > 0));


--
-- Name: f(public.mood); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.f(public.mood) RETURNS integer
    LANGUAGE sql
    AS $$select 1$$;


--
-- Name: CAST (public.mood AS integer); Type: CAST; Schema: -; Owner: -
--

CREATE CAST (public.mood AS integer) WITH FUNCTION public.f(public.mood);


--
-- Name: s(integer); Type: AGGREGATE; Schema: public; Owner: -
--

CREATE AGGREGATE public.s(integer) (
    SFUNC = int4pl,
    STYPE = integer
);


--
-- Name: !!!; Type: OPERATOR; Schema: public; Owner: -
--

CREATE OPERATOR public.!!! (
    FUNCTION = public.f,
    RIGHTARG = public.mood
);


--
-- Name: cfg; Type: TEXT SEARCH CONFIGURATION; Schema: public; Owner: -
--

CREATE TEXT SEARCH CONFIGURATION public.cfg (
    PARSER = pg_catalog."default" );

ALTER TEXT SEARCH CONFIGURATION public.cfg
    ADD MAPPING FOR asciiword WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.cfg
    ADD MAPPING FOR word WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.cfg
    ADD MAPPING FOR numword WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.cfg
    ADD MAPPING FOR email WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.cfg
    ADD MAPPING FOR url WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.cfg
    ADD MAPPING FOR host WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.cfg
    ADD MAPPING FOR sfloat WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.cfg
    ADD MAPPING FOR version WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.cfg
    ADD MAPPING FOR hword_numpart WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.cfg
    ADD MAPPING FOR hword_part WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.cfg
    ADD MAPPING FOR hword_asciipart WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.cfg
    ADD MAPPING FOR numhword WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.cfg
    ADD MAPPING FOR asciihword WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.cfg
    ADD MAPPING FOR hword WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.cfg
    ADD MAPPING FOR url_path WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.cfg
    ADD MAPPING FOR file WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.cfg
    ADD MAPPING FOR "float" WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.cfg
    ADD MAPPING FOR "int" WITH simple;

ALTER TEXT SEARCH CONFIGURATION public.cfg
    ADD MAPPING FOR uint WITH simple;


SET default_tablespace = '';

--
-- Name: line; Type: TABLE; Schema: care; Owner: -
--

CREATE TABLE care.line (
    id integer NOT NULL,
    inv integer,
    at date
)
PARTITION BY RANGE (at);


SET default_table_access_method = heap;

--
-- Name: line1; Type: TABLE; Schema: care; Owner: -
--

CREATE TABLE care.line1 (
    id integer NOT NULL,
    inv integer,
    at date
);


--
-- Name: line_id_seq; Type: SEQUENCE; Schema: care; Owner: -
--

ALTER TABLE care.line ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME care.line_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);


--
-- Name: invoice; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.invoice (
    id integer NOT NULL,
    changed timestamp without time zone,
    m public.mood,
    p public.pos,
    c public.citext
);


--
-- Name: invoice_id_seq; Type: SEQUENCE; Schema: public; Owner: -
--

CREATE SEQUENCE public.invoice_id_seq
    AS integer
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;


--
-- Name: invoice_id_seq; Type: SEQUENCE OWNED BY; Schema: public; Owner: -
--

ALTER SEQUENCE public.invoice_id_seq OWNED BY public.invoice.id;


--
-- Name: named; Type: VIEW; Schema: public; Owner: -
--

CREATE VIEW public.named AS
SELECT
    NULL::integer AS id,
    NULL::public.mood AS m;


--
-- Name: line1; Type: TABLE ATTACH; Schema: care; Owner: -
--

ALTER TABLE ONLY care.line ATTACH PARTITION care.line1 DEFAULT;


--
-- Name: invoice id; Type: DEFAULT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.invoice ALTER COLUMN id SET DEFAULT nextval('public.invoice_id_seq'::regclass);


--
-- Name: invoice invoice_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.invoice
    ADD CONSTRAINT invoice_pkey PRIMARY KEY (id);


--
-- Name: mv; Type: MATERIALIZED VIEW; Schema: public; Owner: -
--

CREATE MATERIALIZED VIEW public.mv AS
 SELECT invoice.id,
    invoice.changed
   FROM public.invoice
  GROUP BY invoice.id
  WITH NO DATA;


--
-- Name: invoice nv; Type: CHECK CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE public.invoice
    ADD CONSTRAINT nv CHECK ((id > 0)) NOT VALID;


--
-- Name: line_inv_idx; Type: INDEX; Schema: care; Owner: -
--

CREATE INDEX line_inv_idx ON ONLY care.line USING btree (inv);


--
-- Name: line1_inv_idx; Type: INDEX; Schema: care; Owner: -
--

CREATE INDEX line1_inv_idx ON care.line1 USING btree (inv);


--
-- Name: line1_inv_idx; Type: INDEX ATTACH; Schema: care; Owner: -
--

ALTER INDEX care.line_inv_idx ATTACH PARTITION care.line1_inv_idx;


--
-- Name: st; Type: STATISTICS; Schema: public; Owner: -
--

CREATE STATISTICS public.st ON id, p FROM public.invoice;


--
-- Name: line1 r; Type: RULE; Schema: care; Owner: -
--

CREATE RULE r AS
    ON DELETE TO care.line1 DO INSTEAD NOTHING;


--
-- Name: named _RETURN; Type: RULE; Schema: public; Owner: -
--

CREATE OR REPLACE VIEW public.named AS
 SELECT invoice.id,
    invoice.m
   FROM public.invoice
  GROUP BY invoice.id;


--
-- Name: invoice t; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER t BEFORE UPDATE ON public.invoice FOR EACH ROW EXECUTE FUNCTION tools.moddatetime('changed');


--
-- Name: line line_inv_fkey; Type: FK CONSTRAINT; Schema: care; Owner: -
--

ALTER TABLE care.line
    ADD CONSTRAINT line_inv_fkey FOREIGN KEY (inv) REFERENCES public.invoice(id);


--
-- Name: invoice; Type: ROW SECURITY; Schema: public; Owner: -
--

ALTER TABLE public.invoice ENABLE ROW LEVEL SECURITY;

--
-- Name: invoice p; Type: POLICY; Schema: public; Owner: -
--

CREATE POLICY p ON public.invoice USING (true);


--
-- PostgreSQL database dump complete
--

\unrestrict shTleiWnkyNHlezclelzKsJIh4rH39Vc9nexF8P2iptp3yuHe6FhOamGxPO2yYI

