// Splits a text of SQL into its statements.

const COMMENT_OR_QUOTED = new RegExp(
	[
		/(?<comment>--[^\n]*|\/\*.*?\*\/)/,
		/\be'[^'\\]*(?:(?:\\.|'')[^'\\]*)*'/,
		/'[^']*'|"[^"]*"/,
		/(?<![\w$])(?<tag>\$(?:[a-z_]\w*)?\$).*?\k<tag>/,
	].map(part => part.source).join('|'),
	'gis',
)

interface Statement {
	text: string
	/** The text without its comments, and with underscores in place of all that is quoted. */
	words: string
}

export function statementsOf(text: string): Statement[] {
	const blank = (found: string, comment?: string) => (comment ? ' ' : '_').repeat(found.length)
	// The body of a function can have semicolons without being quoted.
	const masked = text.replace(COMMENT_OR_QUOTED, blank).replace(/\bbegin\s+atomic\b.*?;\s*end\b/gis, all => blank(all))

	return [...masked.matchAll(/[^;\s][^;]*/g)].map(({ 0: words, index }) => ({
		text: text.slice(index, index + words.length),
		words: words.trim(),
	}))
}
