import js from '@eslint/js'
import { defineConfig } from 'eslint/config'
import ts from 'typescript-eslint'

const calledByTheRunner = { from: 'package', package: 'node:test', name: ['describe', 'it'] }

/** The folders that each folder of src/ may import. Only the files of src/ itself may import all. */
const BELOW = {
	worker: ['executor', 'driver', 'core'],
	adapters: ['executor', 'driver', 'core'],
	executor: ['driver', 'core'],
	driver: ['core'],
	core: [],
}

/** Refuses the imports that lead from a folder, at this depth in it, to any that is not below it. */
function importsOf(folder, depth) {
	const allowed = [folder, ...BELOW[folder]].join('|')
	const pattern = {
		regex: `^((\\.\\./){${depth}}(?!(${allowed})/)|pg-outbox-client)`,
		message: 'Imports run one way: the root, worker or adapters, executor, driver, core.',
	}

	return {
		files: [`src/${folder}/${'*/'.repeat(depth - 1)}*.ts`],
		rules: { 'no-restricted-imports': ['error', { patterns: [pattern] }] },
	}
}

const directions = Object.keys(BELOW).flatMap(folder => [1, 2, 3].map(depth => importsOf(folder, depth)))

export default defineConfig(js.configs.recommended, ts.configs.recommendedTypeChecked, directions, {
	languageOptions: { parserOptions: { project: 'test/tsconfig.json' } },
	rules: {
		'@typescript-eslint/no-floating-promises': ['error', { allowForKnownSafeCalls: [calledByTheRunner] }],
	},
}, {
	files: ['test/jest.test.cjs'],
	extends: [ts.configs.disableTypeChecked],
	languageOptions: { globals: { process: 'readonly', require: 'readonly', URL: 'readonly' } },
	rules: { '@typescript-eslint/no-require-imports': 'off' },
})
