# outbox: a PGXS extension. The version is the control file's default_version, see scripts/set-version.
#   make, make install, make installcheck     as with any extension
#   make install LINK_PREFIX=                 without links to the commands in /usr/local
#   make TEST_POINTS=1                        with the pause points that test/t/ uses
#   make WERROR=1                             warnings are errors
#   make dist                                 the files that users install, in dist/

EXTENSION = outbox
EXTVERSION = $(shell sed -n "s/^default_version *= *'\(.*\)'/\1/p" outbox.control)
MODULE_big = outbox

# OBJS is what knows the server; the plain folders come in as archives.
include src/plain.mk
ARCHIVES = $(call plain_archives,src)
OBJS = $(patsubst %.c,%.o,$(sort $(filter-out $(foreach folder,$(PLAIN_FOLDERS),src/$(folder)/%) src/tools/%,$(wildcard src/*.c src/*/*.c))))

DATA_built = sql/outbox--$(EXTVERSION).sql outbox-source.sql
DATA = $(wildcard sql/update-scripts/*.sql)

REGRESS = $(patsubst sql/%.sql,%,$(filter-out sql/outbox--%,$(sort $(wildcard sql/*.sql))))
# claim.spec wants a server with outbox.workers = 0, see test/sql/regress/run.
ISOLATION = $(filter-out claim,$(patsubst test/sql/isolation/specs/%.spec,%,$(sort $(wildcard test/sql/isolation/specs/*.spec))))
ISOLATION_OPTS = --inputdir=test/sql/isolation
TAP_TESTS = 1

PG_CPPFLAGS = -Isrc -DOUTBOX_VERSION='"$(EXTVERSION)"'
PG_CFLAGS = -std=gnu11 -Wextra -Wno-unused-parameter -Wno-sign-compare -Wno-missing-field-initializers \
	-Wno-declaration-after-statement
# Calls without a jump table between: a transaction finds the processor's caches cold, and the table took a tenth of enqueue()'s time.
PG_CFLAGS += -fno-plt -fno-semantic-interposition
ifdef TEST_POINTS
PG_CPPFLAGS += -DOUTBOX_TEST_POINTS
endif
ifdef WERROR
PG_CFLAGS += -Werror
endif
PLAIN_LIBS = -lnats -lssl -lcrypto -lcurl -lz -lzstd -lpthread
SHLIB_LINK = -Wl,-Bsymbolic $(ARCHIVES) $(PLAIN_LIBS) -lpq

EXTRA_CLEAN = outbox-replay outbox-sidecar outbox-top $(ARCHIVES) $(wildcard src/*.d src/*/*.[od] src/tools/*/*.[od])

# "make dist" compiles no C, so it works without PostgreSQL.
ifneq ($(MAKECMDGOALS),dist)
PG_CONFIG ?= pg_config
PGXS := $(shell $(PG_CONFIG) --pgxs)
ifeq ($(wildcard $(PGXS)),)
$(error "$(PG_CONFIG) --pgxs" finds no server headers. Install them (Debian: postgresql-server-dev-15), or name the pg_config of your server: make PG_CONFIG=/path/to/pg_config)
endif
include $(PGXS)
ifneq ($(filter 8 9 10 11 12 13 14,$(basename $(MAJORVERSION))),)
$(error outbox needs PostgreSQL 15 or newer, and $(PG_CONFIG) belongs to $(VERSION). Name another one: make PG_CONFIG=/path/to/pg_config)
endif

PLAIN_COMPILE = $(CC) $(CFLAGS) $(filter-out -I$(includedir_server) -I$(includedir_internal),$(CPPFLAGS))
# The plain folders cannot read pg_config.h, so they are told if the server has assertions.
ifneq ($(shell grep 'define USE_ASSERT_CHECKING 1' '$(includedir_server)/pg_config.h'),)
PLAIN_COMPILE += -DOUTBOX_ASSERTIONS
endif
$(eval $(call plain_rules,src,src,$$(PLAIN_COMPILE)))
$(shlib): $(ARCHIVES)
endif

# A sidecar connects to its source with libpq.
src/source/source.o src/source/source.bc: override CPPFLAGS += -I$(includedir)

# The compiler notes each object's headers in a .d file; bitcode is made again whenever its object is.
$(OBJS): override CFLAGS += -MMD -MP
$(OBJS:.o=.bc): %.bc: %.o
-include $(OBJS:.o=.d)
src/log/version.o src/control/stats.o src/tools/top/top_options.o src/tools/cli/cli_options.o: outbox.control

# The install script is made of parts.
INSTALL_PARTS := $(shell sed -n 's|^install/|sql/&|p' sql/order.list)
UNLISTED_PARTS = $(filter-out $(INSTALL_PARTS),$(wildcard sql/install/*.sql sql/install/*/*.sql))
sql/outbox--$(EXTVERSION).sql: $(INSTALL_PARTS) $(UNLISTED_PARTS) sql/order.list outbox.control
	$(if $(UNLISTED_PARTS),$(error sql/order.list does not name $(UNLISTED_PARTS)))
	cat $(INSTALL_PARTS) >$@

# So is the kit for a database that can't have the extension. It borrows from the install script.
outbox-source.sql: sql/source/assemble sql/source/frame.in $(wildcard sql/source/*.sql) $(INSTALL_PARTS) outbox.control
	sh sql/source/assemble >$@ || { rm $@; exit 1; }

# The command outbox-replay: the plain folders, and a few files of its own.
CLI_OBJS = $(patsubst %.c,%.o,$(wildcard src/tools/*.c src/tools/cli/*.c))

# The command outbox-top: a client of the views, on a terminal.
TOP_OBJS = $(patsubst %.c,%.o,$(wildcard src/tools/top/*.c))

$(CLI_OBJS) $(TOP_OBJS): %.o: %.c
	$(PLAIN_COMPILE) -I$(shell $(PG_CONFIG) --includedir) -MMD -MP -c -o $@ $<
-include $(CLI_OBJS:.o=.d) $(TOP_OBJS:.o=.d)
outbox-replay: $(CLI_OBJS) $(ARCHIVES)
	$(CC) $(CFLAGS) -o $@ $^ $(LDFLAGS) -L$(shell $(PG_CONFIG) --libdir) -lpq $(PLAIN_LIBS)
outbox-top: $(TOP_OBJS) src/tools/cli_common.o src/wire/units.o
	$(CC) $(CFLAGS) -o $@ $^ $(LDFLAGS) -L$(shell $(PG_CONFIG) --libdir) -lpq -lncursesw -lm -pthread

# The command outbox-sidecar: a shell script that runs a private server.
outbox-sidecar: src/tools/sidecar.sh outbox.control
	sed 's/@VERSION@/$(EXTVERSION)/' $< >$@
	chmod +x $@

COMMANDS = outbox-replay outbox-sidecar outbox-top

# Distributions keep a server's programs off the PATH, so the commands get links. Packages and private servers get none.
LINK_PREFIX ?= $(if $(DESTDIR),,$(if $(filter /usr/%,$(filter-out /usr/bin /usr/local/bin,$(bindir))),/usr/local))
each_link = $(if $(LINK_PREFIX),$(foreach command,$(COMMANDS), \
	$(call $(1),$(bindir)/$(command),$(DESTDIR)$(LINK_PREFIX)/bin/$(command)) \
	$(call $(1),$(mandir)/man1/$(command).1,$(DESTDIR)$(LINK_PREFIX)/share/man/man1/$(command).1)))
# A file of that name is somebody else's and stays. So does, at an uninstall, a link to another server's command.
add_link = { test -L '$(2)' || test ! -e '$(2)'; } && $(MKDIR_P) "$$(dirname '$(2)')" && ln -sfn '$(1)' '$(2)' \
	|| echo '$(2) was not linked: it is in use or cannot be written. Use $(1).' >&2;
remove_link = test "$$(readlink '$(2)')" != '$(1)' || rm '$(2)' || exit 1;

all: $(COMMANDS)
install: install-cli
install-cli: $(COMMANDS)
	$(MKDIR_P) '$(DESTDIR)$(bindir)' '$(DESTDIR)$(mandir)/man1'
	$(INSTALL_SCRIPT) $(COMMANDS) '$(DESTDIR)$(bindir)'
	$(INSTALL_DATA) $(COMMANDS:%=docs/man/%.1) '$(DESTDIR)$(mandir)/man1'
	@$(call each_link,add_link)
uninstall: uninstall-cli
uninstall-cli:
	@$(call each_link,remove_link)
	rm -f $(COMMANDS:%='$(DESTDIR)$(bindir)/%') $(COMMANDS:%='$(DESTDIR)$(mandir)/man1/%.1')
.PHONY: install-cli uninstall-cli

dist:
	scripts/dist
.PHONY: dist

# TAP tests find their modules in test/perl/ and beside the clients' tests, and talk to NATS through a tool of ours.
PROVE_FLAGS = -I test/perl $(addprefix -I ,$(wildcard clients/*/t))
PROVE_TESTS = test/t/*/*.pl clients/*/t/*.pl
installcheck: natstool
natstool:
	$(MAKE) -C test/tools
.PHONY: natstool
