# shellcheck shell=bash
# Lets the compilers of a test run reuse the objects of earlier builds, with ccache. scripts/test sources this file.

# Call it after prepare_packages. CCACHE_DIR chooses another cache, and CCACHE_DISABLE=1 none.
use_compiler_cache() {
	local compiler folder
	mkdir "$WORK/compilers"
	for compiler in /usr/bin/{cc,gcc,clang,clang-[0-9]*}; do
		[ ! -x "$compiler" ] || ln -s "$(command -v ccache)" "$WORK/compilers/${compiler##*/}"
	done
	PATH=$WORK/compilers:$PATH
	# Each run builds in a new folder, whose name must not count.
	export CCACHE_BASEDIR=${CCACHE_BASEDIR:-$WORK} CCACHE_NOHASHDIR=1 CCACHE_MAXSIZE=1G
	# A miss needs no run of the preprocessor if ccache takes a file's headers from -MMD. That leaves out the system's
	# headers, so the list of Debian's packages stands for them. A libnats that was built by hand is not in that list.
	if [ -r /var/lib/dpkg/status ] && [ ! -e /usr/local/include/nats ]; then
		export CCACHE_DEPEND=1 CCACHE_EXTRAFILES=/var/lib/dpkg/status
	fi
	[ -z "${CCACHE_DIR:-}" ] || return 0
	folder=$(cache_folder)
	mkdir -p "$folder" 2>/dev/null || folder=$WORK
	export CCACHE_DIR=$folder/ccache
	[ "$EUID" = 0 ] || return 0
	# Root must not link what the servers' user could have written, so that user has a cache of its own.
	install -d -o "$SERVER_USER" "$CCACHE_DIR-$SERVER_USER"
	AS_POSTGRES+=("CCACHE_DIR=$CCACHE_DIR-$SERVER_USER")
}

# Lets the analyzers and perlcritic skip what has passed, see test/static/lint/verdicts.sh. CCACHE_DISABLE=1 turns it off too.
use_verdict_cache() {
	local folder
	folder=$(cache_folder)/verdicts
	unset OUTBOX_VERDICTS
	[ -z "${CCACHE_DISABLE:-}" ] && mkdir -p "$folder" 2>/dev/null || return 0
	find "$folder" -type f -mtime +30 -delete 2>/dev/null || true
	export OUTBOX_VERDICTS=$folder
}
