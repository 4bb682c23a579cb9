// node test/api.ts FOLDER: compares the public API with that of the built release in that folder.
// API Extractor writes both as reports. The compiler proves the rest, on the tests of that release.
import assert from 'node:assert/strict'
import { readFileSync, writeFileSync } from 'node:fs'
import { resolve } from 'node:path'
import { Extractor, ExtractorConfig } from '@microsoft/api-extractor'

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

/** The changelog has the step for each of these. */
const REMOVED: string[] = []

const released = linesOf(reportOf(resolve(process.argv[2]!)))
const current = linesOf(reportOf(resolve('.')))
const interfaces = released.flatMap(line => /interface (\w+)/.exec(line)?.[1] ?? [])
const added = current.filter(line => !released.includes(line))
const isRequiredMember = (line: string) => interfaces.includes(/^(\w+): (readonly )?\w+[:(<]/.exec(line)?.[1] ?? '')

assert.ok(interfaces.includes('Adapter'), 'the report of the release has its interfaces')
assert.deepEqual(released.filter(line => !current.includes(line)), REMOVED, 'nothing else is removed or changed')
assert.deepEqual(added.filter(isRequiredMember), [], 'a released interface gets only optional members')
