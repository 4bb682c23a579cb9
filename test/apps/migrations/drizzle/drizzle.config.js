const { PGHOST, PGPORT, PGUSER, PGDATABASE } = process.env

module.exports = {
	dialect: 'postgresql',
	dbCredentials: { url: `postgresql://${PGUSER}@${PGHOST}:${PGPORT}/${PGDATABASE}` },
	schema: './schema.mjs',
	schemaFilter: ['public'],
}
