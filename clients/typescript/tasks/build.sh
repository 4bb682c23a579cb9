# shellcheck shell=bash
# Puts Node.js 20 on the PATH, which is the oldest that the library supports. scripts/test sources this file.
# The tools run on the one in NEWER_NODE_BIN, and t/OutboxTypescript.pm builds the library beside the other TAP files.

if [[ $(node --version) != v20.* ]]; then
	if command -v micromamba >/dev/null && conda_create oldest-node nodejs=20; then
		PATH=$WORK/conda/oldest-node/bin:$PATH
	else
		go_on_without 'Node.js 20'
	fi
fi
