# Unit tests of what needs neither PostgreSQL nor NATS.
#
#	make check			builds and runs all of them, prints TAP
#	make check-NAME		only NAME_test
#	make bench			the same without sanitizers, for the timings they print
#
# NAME_test.c is linked with the archives of the plain folders, and with what
# NAME_sources lists of other files of ../../../src. NAME_cflags and NAME_ldflags are
# extra flags.

SRC = ../../../src
BUILD = build
NATS_CFLAGS ?= $(shell pkg-config --cflags libnats 2>/dev/null)

# Lets a test make allocations of the code under test fail.
wrap_malloc = -Wl,--wrap=malloc,--wrap=calloc

schedule_ldflags = $(wrap_malloc)
schedule_model_ldflags = $(wrap_malloc)
schedule_run_ldflags = $(wrap_malloc)
schedule_speed_ldflags = $(wrap_malloc)
schedule_wait_ldflags = $(wrap_malloc)
tracker_ldflags = $(wrap_malloc),--wrap=free
archive_file_ldflags = -lcrypto -lz -lzstd
archive_line_ldflags = -lcrypto
replay_line_ldflags = -lcrypto
replay_player_ldflags = -lcrypto
stream_info_ldflags = -lcrypto
spelling_ldflags = -lcrypto
consumer_queue_sources = consume/consumer_queue.c
consumer_verdict_sources = consume/consumer_verdict.c
top_text_sources = tools/top/top_text.c
top_text_ldflags = -lm
# libpq's header
top_text_cflags = -I/usr/include/postgresql $(addprefix -I,$(shell $(or $(PG_CONFIG),pg_config) --includedir 2>/dev/null))

CC = gcc
SANITIZE = -fsanitize=address,undefined -fno-sanitize-recover=all
OPTIMIZE = -O1 -g
ALL_CFLAGS = -std=c11 -D_GNU_SOURCE -DOUTBOX_ASSERTIONS -Wall -Wextra -Werror \
	-I$(SRC) -I. $(NATS_CFLAGS) $(OPTIMIZE) $(SANITIZE) $(CFLAGS)

NAMES = $(patsubst %_test.c,%,$(wildcard *_test.c))

all: $(NAMES:%=$(BUILD)/%_test)

include $(SRC)/plain.mk
$(eval $(call plain_rules,$(SRC),$(BUILD),$$(CC) $$(ALL_CFLAGS)))

.SECONDEXPANSION:
$(BUILD)/%_test: %_test.c $$(addprefix $(SRC)/,$$($$*_sources)) $(call plain_archives,$(BUILD)) $(wildcard *.h $(SRC)/*/*.h) Makefile
	@mkdir -p $(BUILD)
	$(CC) $(ALL_CFLAGS) $($*_cflags) -o $@ $(filter %.c %.a,$^) $($*_ldflags) $(LDFLAGS)

check-%: $(BUILD)/%_test
	@echo "# $*"; ./$<

# Runs all even if one fails; "make -j" runs them side by side.
check: all
	@$(MAKE) --no-print-directory -k -Otarget $(NAMES:%=check-%)

bench:
	$(MAKE) BUILD=build/bench SANITIZE= OPTIMIZE=-O2 check

clean:
	rm -rf build

.PHONY: all check bench clean
