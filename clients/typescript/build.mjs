// Compiles the source into build/, as ES modules and as CommonJS. "npm pack" runs this file.
//
// After "npm ci", it also checks the types. That needs every database client, which is hundreds of megabytes.
// So without node_modules, it installs only the compiler. The tests hold that both ways give the same package.
import { execFileSync, execSync } from 'node:child_process'
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'

const TSC = 'node_modules/typescript/bin/tsc'

// Installs the compiler and the types of Node.js into that folder, with the versions and checksums of the lock file.
function installCompiler(folder) {
	const locked = JSON.parse(readFileSync('package-lock.json', 'utf8')).packages
	const project = { devDependencies: {} }
	const lock = { lockfileVersion: 3, packages: { '': project } }

	for (const name of ['typescript', '@types/node', 'undici-types']) {
		const path = `node_modules/${name}`

		project.devDependencies[name] = locked[path].version
		lock.packages[path] = locked[path]
	}
	mkdirSync(folder, { recursive: true })
	writeFileSync(`${folder}/package.json`, JSON.stringify(project))
	writeFileSync(`${folder}/package-lock.json`, JSON.stringify(lock))
	// This command inherits the options of "npm pack", and NODE_ENV.
	execSync(`npm ci --prefix ${folder} --include=dev --dry-run=false --ignore-scripts --no-audit --no-fund`,
		{ stdio: ['ignore', 'ignore', 'inherit'] })
}

// Returns the arguments with which Node.js runs the compiler.
function prepareCompiler() {
	if (existsSync(TSC))
		return [TSC]
	installCompiler('build/compiler')
	return [`build/compiler/${TSC}`, '--noCheck', '--typeRoots', 'build/compiler/node_modules/@types']
}

const compiler = prepareCompiler()

function tsc(...options) {
	execFileSync(process.execPath, [...compiler, ...options], { stdio: 'inherit' })
}

rmSync('build/esm', { recursive: true, force: true })
rmSync('build/cjs', { recursive: true, force: true })
tsc()
tsc('--module', 'commonjs', '--moduleResolution', 'bundler', '--outDir', 'build/cjs', '--noCheck')
writeFileSync('build/cjs/package.json', '{ "type": "commonjs" }\n')
