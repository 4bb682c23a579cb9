// node engine.mjs STEP...: gives Prisma's schema engine the requests of the commands of "prisma migrate".
// Those commands download a native build of the engine. This is its build for WebAssembly, which is on npm.
import { randomUUID } from 'node:crypto'
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { PrismaPg } from '@prisma/adapter-pg'
import { bindMigrationAwareSqlAdapterFactory, ColumnTypeEnum } from '@prisma/driver-adapter-utils'
import * as bindings from '@prisma/schema-engine-wasm/schema_engine_bg'
import pg from 'pg'

const { WebAssembly } = global
const filters = { externalTables: [], externalEnums: [] }
const schema = { files: [{ path: 'schema.prisma', content: readFileSync('schema.prisma', 'utf8') }] }

function listMigrations() {
	return {
		baseDir: 'migrations',
		lockfile: { path: 'migration_lock.toml', content: null },
		shadowDbInitScript: '',
		migrationDirectories: readdirSync('migrations').map(path => ({
			path,
			migrationFile: { path, content: { tag: 'ok', value: readFileSync(`migrations/${path}`, 'utf8') } },
		})),
	}
}

const steps = {
	deploy: engine => engine.applyMigrations({ migrationsList: listMigrations(), filters }),
	reset: engine => engine.reset({ filter: filters }),
	push: engine => engine.schemaPush({ schema, filters, force: true }),

	// Like "migrate dev --create-only", this repeats the migrations in a shadow database, and compares.
	async create(engine) {
		const migrationsList = listMigrations()
		const { action } = await engine.devDiagnostic({ migrationsList, filters })
		if (action.tag === 'reset') throw new Error(action.reason)
		const request = { migrationsList, schema, filters, migrationName: 'next', draft: false }
		const { migrationScript } = await engine.createMigration(request)
		console.log(migrationScript)
		writeFileSync('migrations/3.sql', migrationScript)
	},
}

// The native engine has a driver of its own. Prisma's adapter for pg stands in for it here. That adapter doesn't know
// the catalog's type "char", splits a script at each semicolon and fails to drop its shadow database.
async function connect(database) {
	const pool = new pg.Pool({ database, max: 1 })
	const connection = await new PrismaPg(pool).connect()
	const { performIO, queryRaw } = connection

	connection.queryRaw = async query => {
		const result = await performIO.call(connection, query)
		const characters = result.fields.filter(field => field.dataTypeID === pg.types.builtins.CHAR)
		for (const field of characters) field.dataTypeID = pg.types.builtins.TEXT
		const answer = await queryRaw.call({ performIO: async () => result }, query)
		for (const field of characters) answer.columnTypes[result.fields.indexOf(field)] = ColumnTypeEnum.Character
		return answer
	}
	connection.executeScript = async script => {
		await pool.query(script)
	}
	return connection
}

async function connectToShadowDb() {
	const database = `shadow_${randomUUID()}`
	const connection = await connect()
	await connection.executeScript(`CREATE DATABASE "${database}"`)
	return connect(database)
}

async function main() {
	const code = readFileSync('node_modules/@prisma/schema-engine-wasm/schema_engine_bg.wasm')
	const { instance } = await WebAssembly.instantiate(code, { './schema_engine_bg.js': bindings })
	global.PRISMA_WASM_PANIC_REGISTRY = { set_message: console.error }
	bindings.__wbg_set_wasm(instance.exports)
	instance.exports.__wbindgen_start()

	const driver = { provider: 'postgres', adapterName: 'pg', connect, connectToShadowDb }
	const adapter = bindMigrationAwareSqlAdapterFactory(driver)
	const datamodels = schema.files.map(file => [file.path, file.content])
	const engine = await bindings.SchemaEngine.new({ datamodels }, () => {}, adapter)
	for (const step of process.argv.slice(2)) await steps[step](engine)
	// Open connections and the engine's timers would keep the process alive.
	process.exit()
}

main()
