# shellcheck shell=bash
# Builds all modules once, in the checkout's copy, so that the TAP files need no Maven. scripts/test sources this file.

# Root must not run what the servers' user could have written, so that user has a repository of its own.
choose_maven_repository() {
	export OUTBOX_MAVEN_REPOSITORY=$HOME/.m2/repository
	[ "$EUID" = 0 ] || return 0
	OUTBOX_MAVEN_REPOSITORY=$(cache_folder)/java-$SERVER_USER
	install -d -o "$SERVER_USER" "$OUTBOX_MAVEN_REPOSITORY"
}

build_java() {
	local folder=$WORK/src/clients/java
	find "$folder" -name target -prune -exec rm -rf {} +
	quietly "${AS_POSTGRES[@]}" env -C "$folder" MAVEN_OPTS='-XX:TieredStopAtLevel=1 -XX:+UseSerialGC' \
		mvn --batch-mode --no-transfer-progress "-Dmaven.repo.local=$OUTBOX_MAVEN_REPOSITORY" -Ptap -DskipTests package
}

# tasks/lint has a build of its own.
# shellcheck disable=SC2154 # scripts/test sets tap_files.
if [ -n "$(runs_needing java "${tap_files[@]}")" ]; then
	choose_maven_repository
	build_java || die 'could not build the library for Java. OUTBOX_TEST_WITHOUT=java leaves it out.'
fi
