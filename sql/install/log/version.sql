-- -------------------------------------------------- the library's version

CREATE FUNCTION outbox.library_version() RETURNS text LANGUAGE c STABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
COMMENT ON FUNCTION outbox.library_version() IS 'version of the library that this session has loaded, whatever the version of the extension';

CREATE FUNCTION outbox.library_fits() RETURNS boolean
LANGUAGE sql STABLE PARALLEL SAFE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN outbox.library_version() = (SELECT e.extversion FROM pg_catalog.pg_extension e WHERE e.extname = 'outbox');
COMMENT ON FUNCTION outbox.library_fits() IS 'whether the loaded library has the version of the SQL objects; if not, it may lack functions that they name';

INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'library_version');
