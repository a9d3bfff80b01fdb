-- The parameters that change what applications can do or see, unless they have their default value.
-- For those that this session, its role or its database overrides, the value comes from the files.
WITH files AS (
  SELECT DISTINCT ON (1) lower(name) AS name, setting FROM pg_file_settings ORDER BY 1, seqno DESC
), compared AS (
  SELECT lower(s.name) AS name, vartype, coalesce(boot_val, 'default') AS boot_val,
    CASE WHEN source IN ('client', 'user', 'database', 'database user', 'global')
      THEN coalesce(files.setting, boot_val)
      ELSE reset_val END AS value
  FROM pg_settings AS s LEFT JOIN files ON files.name = lower(s.name)
  WHERE lower(s.name) = ANY ('{$1}') OR lower(s.name) IN ('default_table_access_method',
    'default_tablespace', 'default_transaction_read_only', 'extra_float_digits',
    'lo_compat_privileges', 'local_preload_libraries', 'session_preload_libraries',
    'shared_preload_libraries', 'ssl', 'ssl_min_protocol_version',
    'statement_timeout', 'lock_timeout', 'idle_in_transaction_session_timeout',
    'idle_session_timeout', 'transaction_timeout')
)
SELECT name, spellings[1] FROM compared, LATERAL (SELECT ARRAY(
  SELECT CASE WHEN vartype = 'bool' THEN CASE WHEN it ~ '^(on|t|y|1)' THEN 'on' ELSE 'off' END
    WHEN it ~ '^(etc/)?(utc|gmt)$' THEN 'utc'
    WHEN it ~ '^(posix|c\.utf-?8)$' THEN 'c'
    ELSE replace(regexp_replace(it, '\s*,\s*', ',', 'g'), 'utf-8', 'utf8') END
  FROM unnest(ARRAY[lower(value), lower(boot_val)]) AS it)) AS normalized (spellings)
WHERE spellings[1] <> spellings[2]
