const { readFileSync } = require('node:fs')
const { Migration } = require('@mikro-orm/migrations')

exports.Migration0 = class Migration0 extends Migration {
	up() {
		this.addSql(readFileSync('install.sql', 'utf8'))
		this.addSql('CREATE TABLE orders (id serial PRIMARY KEY)')
		this.addSql(readFileSync('capture.sql', 'utf8'))
	}
}
