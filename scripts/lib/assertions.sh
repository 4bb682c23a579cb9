# shellcheck shell=bash
# What scripts/test and scripts/valgrind share: a PostgreSQL with assertions, built from the source
# package of the installed major version and kept between runs. Sourced after lib.sh.

# For prepare_packages.
# shellcheck disable=SC2034
ASSERT_PACKAGES=("bison bison" "flex flex" "perl prove" "bzip2 bzip2" "libipc-run-perl /usr/share/perl5/IPC/Run.pm"
	"libicu-dev /usr/include/unicode/ucol.h" "liblz4-dev /usr/include/lz4.h"
	"libxml2-dev /usr/include/libxml2/libxml/parser.h" "valgrind /usr/include/valgrind/memcheck.h")

# USE_VALGRIND lets valgrind see into memory contexts.
ASSERT_OPTIONS=(--enable-cassert --enable-tap-tests --with-icu --with-lz4 --with-zstd --with-libxml --with-ssl=openssl
	--without-readline 'CFLAGS=-Og -g1 -pipe' CPPFLAGS=-DUSE_VALGRIND)

# The extensions that tests create.
ASSERT_CONTRIB=(citext pg_prewarm postgres_fdw)

# The folder of the build, with the tree in postgres/ and the installation in pg-install/, and the tarball to build.
ASSERT_BUILD=${OUTBOX_ASSERT_BUILD:-}
ASSERT_SOURCE=

# Takes the original tarball only. With Debian's patches, "make install" overwrites the system's libraries whatever the prefix.
fetch_postgres_source() {
	local major=$1 mirror release
	mirror=$(configured_mirror) || die 'apt-get knows no mirror of Debian'
	release=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
	# Unstable calls itself by the name of the next release, whose packages are older.
	! grep -q /sid /etc/debian_version || release=sid
	private_apt deb-src "$mirror" "$release" >"$WORK/apt.log" 2>&1 || die "$(tail -n 3 "$WORK/apt.log")"
	quietly env -C "$WORK/apt/download" apt-get "${APT_OPTIONS[@]}" source --download-only "postgresql-$major" ||
		die "Debian $release has no source of PostgreSQL $major"
	ASSERT_SOURCE=$(find "$WORK/apt/download" -name "postgresql-*.orig.tar.*" ! -name '*.asc' | head -n 1)
}

build_postgres() {
	local tree=$ASSERT_BUILD/postgres part
	say "building $(basename "$ASSERT_SOURCE") with assertions in $ASSERT_BUILD"
	rm -rf "$ASSERT_BUILD"/{complete,postgres,pg-install}
	mkdir -p "$tree"
	tar -xf "$ASSERT_SOURCE" -C "$tree" --strip-components=1 --no-same-owner
	quietly env -C "$tree" CC=gcc ./configure --prefix="$ASSERT_BUILD/pg-install" "${ASSERT_OPTIONS[@]}"
	quietly make -s -j"$(nproc)" -C "$tree/src" install
	for part in config "${ASSERT_CONTRIB[@]/#/contrib/}"; do
		quietly make -s -j"$(nproc)" -C "$tree/$part" install
	done
	chmod -R a+rX "$ASSERT_BUILD"
}

# Makes the server with assertions the one that PG_CONFIG and PATH name. Call it after prepare_packages.
# It is built again when the installed server or the options above change.
use_postgres_with_assertions() {
	local version major recipe lock
	version=$("$PG_CONFIG" --version | cut -d ' ' -f 2)
	major=${version%%[!0-9]*}
	recipe="$version ${ASSERT_OPTIONS[*]} ${ASSERT_CONTRIB[*]}"
	ASSERT_BUILD=${ASSERT_BUILD:-$(cache_folder)/assert-$major}
	# Two checkouts share the build, so the second waits for the first.
	mkdir -p "$ASSERT_BUILD"
	exec {lock}<"$ASSERT_BUILD"
	flock "$lock"
	if [ -n "$ASSERT_SOURCE" ] || [ "$(cat "$ASSERT_BUILD/complete" 2>/dev/null)" != "$recipe" ]; then
		[ -n "$ASSERT_SOURCE" ] || fetch_postgres_source "$major"
		build_postgres
		say "$recipe" >"$ASSERT_BUILD/complete"
	fi
	exec {lock}<&-
	# Later runs need this build as it is, so it is always copied.
	unset OUTBOX_INSTALL_IN_PLACE
	use_postgres "$ASSERT_BUILD/pg-install/bin"
}
