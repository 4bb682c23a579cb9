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

choose_maven_repository
# tasks/lint has a build of its own, and a file that only says "# Needs java" does not use the library.
if tap_needs '^needs_java'; then
	build_java || die 'could not build the library for Java. OUTBOX_TEST_WITHOUT=java leaves it out.'
fi
