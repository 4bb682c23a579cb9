# shellcheck shell=bash
# A private copy of PostgreSQL, so that no run writes into the installed one. lib.sh sources this file.
#
# PostgreSQL finds its files relative to its programs. So a copy works wherever it is, if its folders keep their paths
# below a common root.

# copy_postgres ROOT: copies the server of PG_CONFIG without the files of outbox. Its programs are then in ROOT$PG_BIN.
copy_postgres() {
	local root=$1 option folder
	# Links are followed, because an install would write through them into the original.
	for option in --bindir --pkglibdir --sharedir; do
		folder=$("$PG_CONFIG" "$option")
		mkdir -p "$root$folder"
		tar -C "$folder" --exclude='outbox*' --dereference --ignore-failed-read --mode=u+w,a+rX -cf - . |
			tar -C "$root$folder" --no-same-owner -xf -
	done
	for option in --includedir --pkgincludedir --libdir; do
		folder=$("$PG_CONFIG" "$option")
		link_folder "$folder" "$root$folder"
	done
	chmod -R a+rX "$root"
	check_copy "$root"
}

# link_folder FROM TO: for headers and client libraries, which are only read. TO may already hold a copied folder.
link_folder() {
	local entry
	if [ ! -e "$2" ]; then
		mkdir -p "$(dirname "$2")"
		ln -s "$1" "$2"
		return
	fi
	for entry in "$1"/lib*; do
		[ ! -e "$entry" ] || [ -e "$2/${entry##*/}" ] || ln -s "$entry" "$2"
	done
}

# Ends the run unless the copy's own pg_config puts all that "make install" writes below ROOT.
check_copy() {
	local root=$1 option folder
	for option in --bindir --pkglibdir --sharedir --mandir; do
		folder=$("$root$PG_BIN/pg_config" "$option") ||
			die "the copy of PostgreSQL in $root does not run. Set TMPDIR to a folder that allows programs."
		[[ $folder == "$root"/* ]] || die "the PostgreSQL of $PG_CONFIG cannot be copied: a copy still uses $folder.
Choose another with PG_CONFIG. If this one is only for tests, set OUTBOX_INSTALL_IN_PLACE=1 to install into it."
	done
}

# use_postgres BINDIR: makes that server the one that PG_CONFIG, PG_BIN and PATH name.
use_postgres() {
	PG_BIN=$1
	export PG_CONFIG=$PG_BIN/pg_config
	PATH=$PG_BIN:$PATH
}

# Goes on with a copy in $WORK. Call it after the packages are installed, because some of them add extensions.
use_private_postgres() {
	[ "${OUTBOX_INSTALL_IN_PLACE:-}" != 1 ] || return 0
	copy_postgres "$WORK/postgresql"
	use_postgres "$WORK/postgresql$PG_BIN"
}
