-- ------------------------------------- tables that share an aggregate type

-- @from capture/shared_types.sql check_default_type shared_type_notice

-- An update grants nothing to a role that has only some privileges of a producer. These read only the catalog.
INSERT INTO outbox.privileges SELECT 'public', 'EXECUTE', unnest('{check_default_type, shared_type_notice}'::name[]);
