-- What the current database needs from its host. Each row has a statement that fails, or returns
-- the actual version of a collation that differs from the recorded one. Rows with the same kind,
-- name and version have the same result in every database. Objects below OID 16384 are built in.
WITH settings AS (
  SELECT lower(split_part(entry, '=', 1)) AS name, substr(entry, strpos(entry, '=') + 1) AS value
  FROM pg_db_role_setting, unnest(setconfig) AS entry
  WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
), this_database AS (
  -- The columns differ between major versions.
  SELECT oid, datname, datcollate, to_jsonb(d) AS columns FROM pg_database AS d
  WHERE datname = current_database()
), collations AS (
  SELECT oid AS used_as, oid, collname, collversion FROM pg_collation
  WHERE oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass)
    AND collname NOT IN ('default', 'C', 'POSIX')
  UNION ALL
  -- Before PostgreSQL 15, only the equivalent collation has the version of the default (OID 100).
  SELECT 100, c.oid, collname, collversion FROM pg_collation AS c, this_database
  WHERE NOT columns ? 'datcollversion' AND collversion IS NOT NULL
    AND lower(replace(collname, '-', '')) = lower(replace(datcollate, '-', ''))
)
SELECT 'library' AS kind, regexp_replace(probin, '^\$libdir/', '') AS name,
  sum(hashtext(prosrc))::text AS version,
  -- The validator loads the library and looks up the symbol, but does not call the function.
  format('SELECT NULL, count(fmgr_c_validator(oid)) FROM pg_proc WHERE probin = %L', probin) AS probe,
  NULL::oid AS collation, NULL AS refresh
FROM pg_proc WHERE oid >= 16384 AND prolang = 13 GROUP BY probin
UNION
SELECT 'library', library, '', format('LOAD %L', library), NULL, NULL
FROM settings, unnest(string_to_array(value, ',')) AS item, btrim(item, ' "') AS library
WHERE name = 'session_preload_libraries' AND library <> ''
UNION
SELECT 'setting', name || ' = ' || value, '', format('SET %I = %L', name, value), NULL, NULL
FROM settings WHERE name IN ('timezone', 'timezone_abbreviations', 'lc_monetary', 'lc_numeric', 'lc_time')
UNION
SELECT 'dictionary', dictname::text, dictinitoption, format('SELECT NULL, ts_lexize(%s, ''a'')', oid), NULL, NULL
FROM pg_ts_dict WHERE oid >= 16384 AND dictinitoption IS NOT NULL
UNION
SELECT 'collation', collname::text, collversion,
  format('SELECT nullif(pg_collation_actual_version(%s), %L), ''a'' < ''b'' COLLATE %s',
    oid, collversion, oid::regcollation),
  used_as, format('ALTER COLLATION %s REFRESH VERSION', oid::regcollation)
FROM collations
UNION
SELECT 'collation', coalesce(columns->>'datlocale', columns->>'daticulocale', datcollate::text),
  columns->>'datcollversion',
  format('SELECT nullif(pg_database_collation_actual_version(%s), %L)', oid, columns->>'datcollversion'),
  100, format('ALTER DATABASE %I REFRESH COLLATION VERSION', datname)
FROM this_database WHERE columns->>'datcollversion' IS NOT NULL
ORDER BY 1, 2
