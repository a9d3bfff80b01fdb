-- The libraries of PostgreSQL itself that a process loads on demand, with the columns of needs.sql.
-- After a package upgrade, they can need symbols that the running postmaster lacks.
SELECT 'library' AS kind, regexp_replace(library, '^\$libdir/', '') AS name, '' AS version,
  format('LOAD %L', library) AS probe, NULL::oid AS collation, NULL AS refresh
FROM (
  SELECT probin FROM pg_proc WHERE oid < 16384 AND prolang = 13
  UNION VALUES ('$libdir/plpgsql'), ('$libdir/libpqwalreceiver'), ('$libdir/pgoutput')
) AS libraries (library)
ORDER BY 1, 2
