-- The rows of needs.sql, with probes that run no code of a library: a library only has to exist.
SELECT kind, name, version, needs.collation, refresh,
  CASE WHEN kind <> 'library' THEN probe
    WHEN EXISTS (
      SELECT FROM unnest(string_to_array(current_setting('dynamic_library_path') || ':$libdir', ':')) AS entry,
        replace(CASE WHEN name LIKE '/%' THEN '' ELSE entry || '/' END || name, '$libdir', libdir) AS path,
        unnest(ARRAY['', '.so']) AS suffix
      WHERE (pg_stat_file(path || suffix, true)).size IS NOT NULL
    ) THEN 'SELECT NULL'
    ELSE format('SELECT pg_stat_file(%L)',
      CASE WHEN name LIKE '/%' THEN name ELSE libdir || '/' || name || '.so' END) END AS probe
FROM (
{needs}
) AS needs, (SELECT setting AS libdir FROM pg_config WHERE name = 'PKGLIBDIR') AS installation
WHERE kind <> 'dictionary'
