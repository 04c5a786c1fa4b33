/* Each table of the tenant that one of the patterns names, with its partitions and children. */
WITH RECURSIVE matched (pattern, id) AS (
    SELECT p.pattern, c.oid
    FROM unnest($patterns) AS p (pattern), pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace,
        lower(replace(replace(replace(replace(replace(p.pattern, '"', ''), '!', '!!'), '%', '!%'), '_', '!_'), '*', '%')) AS typed,
        LATERAL (SELECT normalize(typed)) AS s (shape)
    WHERE c.oid >= 16384 AND relkind IN ('r', 'p', 'm') AND relpersistence <> 't' AND nspname <> '_reeve'
        AND pg_has_role(relowner, 'USAGE')
        AND /* A catalog's names have the collation C, under which lower() would fold them differently from the pattern. */
        EXISTS (SELECT FROM unnest(ARRAY[relname::text, nspname || '.' || relname]) AS name
            WHERE normalize(lower(name COLLATE "default")) LIKE shape ESCAPE '!')
    UNION
    SELECT pattern, inhrelid FROM matched JOIN pg_inherits ON inhparent = id
)
SELECT pattern, id FROM matched
