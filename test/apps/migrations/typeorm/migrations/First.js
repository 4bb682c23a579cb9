const { readFileSync } = require('node:fs')

exports.First1000000000000 = class First1000000000000 {
	async up(queryRunner) {
		await queryRunner.query(readFileSync('install.sql', 'utf8'))
		await queryRunner.query('CREATE TABLE orders (id integer PRIMARY KEY)')
		await queryRunner.query(readFileSync('capture.sql', 'utf8'))
	}
}
