-- Lists the tables that may have lost the end of their file, each with an ORDER BY clause that matches one of its
-- B-tree indexes.
SELECT DISTINCT ON (c.oid) c.oid::bigint, format('%I.%I', n.nspname, c.relname), pg_relation_filepath(c.oid),
    quote_ident(a.attname) || CASE i.indoption[0] WHEN 0 THEN '' WHEN 1 THEN ' DESC NULLS LAST' WHEN 2 THEN ' NULLS FIRST' ELSE ' DESC' END
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    JOIN pg_index i ON i.indrelid = c.oid AND i.indisvalid AND i.indpred IS NULL
    JOIN pg_attribute a ON (a.attrelid, a.attnum, a.attcollation) = (c.oid, i.indkey[0], i.indcollation[0])
    JOIN pg_opclass o ON o.oid = i.indclass[0] AND o.opcdefault
    JOIN pg_am m ON m.oid = o.opcmethod AND m.amname = 'btree',
    -- A standby has no files of unlogged tables.
    LATERAL (SELECT pg_relation_size(c.oid) / 8192 AS pages, pg_relation_size(i.indexrelid) / 8192 AS index_pages
        WHERE c.relkind = 'r' AND c.relpersistence = 'p' AND n.nspname <> 'pg_catalog' OFFSET 0) AS size
WHERE CASE
    -- The table was never analyzed, so judge by the index's size. Skip a large one: it is probably being bulk-loaded,
    -- and would be slow to read.
    WHEN c.reltuples < 0 THEN index_pages BETWEEN 3 AND 8192 OR (pages = 0 AND index_pages > 1)
    -- A primary extends a table by up to 512 empty pages at a time. A standby gets those pages only once they are used.
    WHEN pg_is_in_recovery() AND c.relpages > 16384 THEN pages < c.relpages - 512
    ELSE pages < c.relpages END
ORDER BY c.oid, i.indisprimary DESC, index_pages
