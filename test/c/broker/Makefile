# Tests of the NATS layer (src/broker/, src/publish/, src/receive/, src/wire/ack.c) on its own: no PostgreSQL.
#
#   make check        plain, TAP
#   make check-asan   with AddressSanitizer, UBSan and leak detection
#   make check-tsan   with ThreadSanitizer
#   make bench        throughput and client CPU per message
#
# NEWER_NATS_SERVER names a nats-server of 2.12 or newer, if the system's is older:
# some tests need one and skip without.

CC ?= gcc
NATS_CFLAGS ?= $(shell pkg-config --cflags libnats 2>/dev/null)
NATS_LIBS ?= $(or $(shell pkg-config --libs libnats 2>/dev/null),-lnats)

SRC = ../../../src
include $(SRC)/plain.mk
TEST_SOURCES = broker_test.c broker_test_access.c broker_test_batch.c broker_test_consume.c broker_test_faults.c broker_test_moves.c broker_test_tls.c \
	broker_test_side.c harness.c keys.c
HEADERS = $(wildcard $(patsubst %,$(SRC)/%/*.h,publish receive broker wire)) ../pack_headers.h harness.h keys.h broker_test.h
# A silent server is given up within seconds, not half a minute.
PATIENCE = -DBROKER_PING_MS=1000 '-DBROKER_STALE_US=INT64_C(3000000)' -DBROKER_PONG_US=1200000 -DMAX_FAILED_LOOKS=1
CFLAGS_ALL = $(PATIENCE) -std=c11 -O2 -g -Wall -Wextra -Werror -I$(SRC) $(NATS_CFLAGS) $(CFLAGS)

PROGRAMS = ack_test flight_test broker_test broker_bench

plain_FLAGS =
asan_FLAGS = -DSANITIZED -fsanitize=address,undefined -fno-sanitize-recover=undefined -fno-omit-frame-pointer
# ... where headers go one by one and messages to the garbage collector, as with a library that is newer than any known.
tsan_FLAGS = -DSANITIZED -fsanitize=thread -DBROKER_LIBRARY_KNOWN_UP_TO=0

ASAN_ENV = ASAN_OPTIONS=detect_leaks=1:abort_on_error=0 UBSAN_OPTIONS=print_stacktrace=1
# libnats is not instrumented, but its locks are intercepted and so its hand-overs
# are understood. A called_from_lib suppression would hide them and report races
# that are none.
TSAN_ENV = TSAN_OPTIONS=suppressions=$(CURDIR)/tsan.supp:second_deadlock_stack=1:exitcode=66

# The tests have authorities of their own. libnats would read all those of the system for each attempt to connect.
export SSL_CERT_FILE = /dev/null

all: $(PROGRAMS:%=build/plain/%)

# One directory of archives and programs per kind of build.
archives = $(patsubst %,build/$(1)/lib%.a,publish receive broker wire)
define KIND_RULES
$(call plain_rules,$(SRC),build/$(1),$$(CC) $$(CFLAGS_ALL) $$($(1)_FLAGS))

build/$(1)/ack_test: ack_test.c $(call archives,$(1)) $(HEADERS) Makefile
	@mkdir -p $$(@D)
	$(CC) $(CFLAGS_ALL) $$($(1)_FLAGS) -o $$@ $$(filter %.c %.a,$$^)

build/$(1)/flight_test: flight_test.c $(call archives,$(1)) $(HEADERS) Makefile
	@mkdir -p $$(@D)
	$(CC) $(CFLAGS_ALL) $$($(1)_FLAGS) -o $$@ $$(filter %.c %.a,$$^) $(NATS_LIBS) -lpthread

build/$(1)/broker_test: $(TEST_SOURCES) $(call archives,$(1)) $(HEADERS) Makefile
	@mkdir -p $$(@D)
	$(CC) $(CFLAGS_ALL) $$($(1)_FLAGS) -o $$@ $$(filter %.c %.a,$$^) $(NATS_LIBS) -lssl -lcrypto -lpthread

build/$(1)/broker_bench: broker_bench.c harness.c $(call archives,$(1)) $(HEADERS) Makefile
	@mkdir -p $$(@D)
	$(CC) $(CFLAGS_ALL) $$($(1)_FLAGS) -o $$@ $$(filter %.c %.a,$$^) $(NATS_LIBS) -lssl -lcrypto -lpthread
endef
$(foreach kind,plain asan tsan,$(eval $(call KIND_RULES,$(kind))))

# The parts of broker_test have servers of their own and mostly wait, so "make -j" runs them side by side.
# The last ones take longest, so they start first.
PARTS := $(shell grep -o '{"[a-z_]*", test_' broker_test.c | cut -d '"' -f 2 | tac)
define CHECK_RULES
$(1): $(PARTS:%=$(2)-%) build/$(2)/ack_test build/$(2)/flight_test
	$(3) build/$(2)/ack_test
	$(3) build/$(2)/flight_test

$(PARTS:%=$(2)-%): $(2)-%: build/$(2)/broker_test
	$(3) $$< $$*

.PHONY: $(PARTS:%=$(2)-%)
endef
$(eval $(call CHECK_RULES,check,plain,))
$(eval $(call CHECK_RULES,check-asan,asan,$(ASAN_ENV)))
$(eval $(call CHECK_RULES,check-tsan,tsan,$(TSAN_ENV)))

bench: build/plain/broker_bench
	build/plain/broker_bench

clean:
	rm -rf build

.PHONY: all check check-asan check-tsan bench clean
