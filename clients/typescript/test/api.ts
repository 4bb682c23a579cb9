// node test/api.ts FOLDER: compares the public API with that of the built release in that folder.
// API Extractor writes both as reports. The compiler proves the rest, on the tests of that release.
import assert from 'node:assert/strict'
import { readFileSync, writeFileSync } from 'node:fs'
import { resolve } from 'node:path'
import { Extractor, ExtractorConfig } from '@microsoft/api-extractor'

const TRACE = 'OpenTelemetry: trace: { getTracer(name: string): { startSpan(name: string, options: object, ' +
	'context: unknown): Span; }; setSpan(context: unknown, span: Span): unknown;'

const CHOICE = 'Type extends string | EventChoice'
const WITHOUT_OTHERWISE = "'otherwise'> {"
const WITHOUT_HANDLERS = "'otherwise' | 'byAggregateType'> {"
const OF_DRAIN = 'extends BatchOptions<Type>, Omit<DrainOptions<Tx>,'
const OF_WORK = 'extends BatchOptions<Type>, Omit<WorkOptions<never>,'

/** The released lines that have changed, each with its new form. No caller and no implementer may notice. */
const CHANGED: Record<string, string> = {
	'Adapter: queryAlone(statement: string): Promise<object[]>;':
		'Adapter: queryAlone(statement: string, session?: Session): Promise<object[]>;',
	'Adapter: transaction(firstStatement: string, work: (tx: Tx) => Promise<void>): Promise<void>;':
		'Adapter: transaction(firstStatement: string, work: (tx: Tx) => Promise<void>, session?: Session): ' +
		'Promise<void>;',
	[`${TRACE} };`]: `${TRACE} getSpanContext?(context: unknown): object | undefined; };`,
	'Worker_2: stop(options?: { abortAfterMs?: number | undefined; }): Promise<void>;':
		'Worker_2: stop(options?: StopOptions): Promise<void>;',
	'export interface OutboxOptions {': 'export interface OutboxOptions<Tx = unknown> {',
	'Outbox: constructor(adapter: Adapter<Tx>, options?: OutboxOptions);':
		'Outbox: constructor(adapter: Adapter<Tx>, options?: OutboxOptions<Tx>);',
	'export interface BatchOptions<Type extends string> {': `export interface BatchOptions<${CHOICE}> {`,
	[`export interface DrainInBatchesOptions<Type extends string, Tx> ${OF_DRAIN} ${WITHOUT_OTHERWISE}`]:
		`export interface DrainInBatchesOptions<${CHOICE}, Tx> ${OF_DRAIN} ${WITHOUT_HANDLERS}`,
	[`export interface WorkInBatchesOptions<Type extends string> ${OF_WORK} ${WITHOUT_OTHERWISE}`]:
		`export interface WorkInBatchesOptions<${CHOICE}> ${OF_WORK} ${WITHOUT_HANDLERS}`,
}

/** Returns the path of a file that exports all that the package does. */
function joinEntryPoints(folder: string): string {
	const { exports } = JSON.parse(readFileSync(`${folder}/package.json`, 'utf8')) as {
		exports: Record<string, { import?: string }>
	}
	const files = Object.values(exports).flatMap(entry => entry.import ?? [])

	writeFileSync(`${folder}/build/api.d.ts`, files.map(file => `export * from '../${file}'\n`).join(''))
	return `${folder}/build/api.d.ts`
}

function reportOf(folder: string): string {
	const entryPoint = joinEntryPoints(folder)
	const compilerOptions = { module: 'nodenext', types: ['node'], skipLibCheck: true }
	const reportFolder = `${folder}/build`
	const config = ExtractorConfig.prepare({
		configObjectFullPath: undefined,
		packageJsonFullPath: `${folder}/package.json`,
		configObject: {
			projectFolder: folder,
			mainEntryPointFilePath: entryPoint,
			compiler: { overrideTsconfig: { compilerOptions, files: [entryPoint] }, skipLibCheck: true },
			apiReport: { enabled: true, reportFileName: 'all', reportFolder, reportTempFolder: reportFolder,
				includeForgottenExports: true },
		},
	})

	const { succeeded } = Extractor.invoke(config, { localBuild: true, messageCallback: note => (note.handled = true) })

	assert.ok(succeeded, `API Extractor has failed in ${folder}`)
	return readFileSync(`${reportFolder}/all.api.md`, 'utf8')
}

/** Returns a line for each declaration of a report, and one for each member, after the declaration's name. */
function linesOf(report: string): string[] {
	const joined = report.replace(/^ *(\/\/|import ).*\r?\n/gm, '').replace(/\r?\n( {8,}| {4}(?=}))/g, ' ')
	let owner = ''

	return joined.split(/\r?\n/).map(line => {
		if (line.startsWith(' ')) return `${owner}: ${line.trim()}`
		owner = /(?:class|function|interface|type) (\w+)/.exec(line)?.[1] ?? ''
		return line
	})
}

const released = linesOf(reportOf(resolve(process.argv[2]!))).map(line => CHANGED[line] ?? line)
const current = linesOf(reportOf(resolve('.')))
const interfaces = released.flatMap(line => /interface (\w+)/.exec(line)?.[1] ?? [])
const added = current.filter(line => !released.includes(line))
const isRequiredMember = (line: string) => interfaces.includes(/^(\w+): (readonly )?\w+[:(<]/.exec(line)?.[1] ?? '')

assert.ok(interfaces.includes('Adapter'), 'the report of the release has its interfaces')
assert.deepEqual(released.filter(line => !current.includes(line)), [], 'nothing is removed or changed')
assert.deepEqual(added.filter(isRequiredMember), [], 'a released interface gets only optional members')
