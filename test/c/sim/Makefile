# Deterministic simulation of the relay's own code: the real src/, compiled with
# PostgreSQL's headers and linked with a PostgreSQL, a broker and a clock that are
# simulated. Needs PostgreSQL's server headers; nothing is started. See README.md.
#
#	make check			runs the seeds of seeds.list, then new ones for SIM_SECONDS (30)
#	make mutants		breaks src/ in the ways of mutants.list, one at a time; each must be found
#
# SIM_SEED=n: begins with this seed; SIM_RUNS=n: at most so many; SIM_TRACE=1:
# prints what happens.

SRC = ../../../src
BUILD = build
CC = gcc
PG_CONFIG ?= pg_config
INCLUDES := -I. -I$(shell $(PG_CONFIG) --includedir-server) -I$(shell $(PG_CONFIG) --includedir)

OPTIMIZE = -O2 -g
ALL_CFLAGS = -std=gnu11 -D_GNU_SOURCE -U_FORTIFY_SOURCE -fno-pie -fno-strict-aliasing -fwrapv $(OPTIMIZE) \
	-Wall -Werror -Wno-unused-parameter -Wno-dangling-pointer -DOUTBOX_TEST_POINTS -DOUTBOX_ASSERTIONS -DUSE_ASSERT_CHECKING=1 \
	-DOUTBOX_MIN_RUN=2 -DOUTBOX_MAX_RUN=8 -DLOG_SPAN_BITS=4 -DOUTBOX_HANDOVER_ROWS=4 -I$(SRC) $(INCLUDES) $(CFLAGS)

# The code under test: what every process of the server has, and the relay's.
backend_sources = $(patsubst $(SRC)/%.c,%,$(wildcard $(SRC)/schedule/sched*.c)) \
	control/operators enqueue/append enqueue/id_lookup log/catalog log/database log/log log/ring runtime/aggregate_lock \
	runtime/clock runtime/consumers runtime/feed runtime/feed_ring runtime/handover runtime/meter \
	runtime/ownership runtime/relays runtime/replayers runtime/shmem runtime/shmem_setup runtime/stream_status runtime/wishes schedule/slots schedule/tracker \
	wire/error_class
relay_sources = $(backend_sources) \
	broker/complaint broker/remedy log/ledger_row log/log_merge relay/backlog relay/claims relay/count relay/dead_letter relay/destination relay/doubt \
	relay/membership relay/outcome relay/pace relay/publisher relay/relay relay/report relay/state relay/store relay/store_load relay/store_read \
	relay/store_refill relay/store_requests relay/store_row relay/store_settle relay/stray relay/turn runtime/nats_client schedule/flow schedule/lanes schedule/pause wire/subject \
	wire/encode_header wire/encode_value wire/json wire/sighting

# The simulation.
objects = $(patsubst %.c,$(BUILD)/%.o,actors.c broker.c check.c check_turns.c images.c main.c operator.c \
	pg_error.c pg_index.c pg_lock.c pg_memory.c pg_outbox.c pg_process.c pg_shmem.c pg_spi.c pg_sql.c pg_sql_requests.c pg_table.c pg_xact.c \
	plan.c proc.c store.c store_rows.c stream.c world.c)

headers = $(wildcard *.h $(SRC)/*/*.h)

# What of the C library must go through the simulation.
renamed = malloc=sim_malloc calloc=sim_calloc free=sim_free clock_gettime=sim_clock_gettime \
	pthread_sigmask=sim_sigmask ppoll=sim_ppoll _exit=sim_exit_now __assert_fail=sim_assert_failed

all: $(BUILD)/sim

$(BUILD)/src/%.o: $(SRC)/%.c $(headers) Makefile
	@mkdir -p $(@D)
	$(CC) $(ALL_CFLAGS) -c -o $@ $<
$(BUILD)/%.o: %.c $(headers) Makefile
	@mkdir -p $(@D)
	$(CC) $(ALL_CFLAGS) -c -o $@ $<
$(BUILD)/image_relay.o: image.c $(headers) Makefile
	@mkdir -p $(@D)
	$(CC) $(ALL_CFLAGS) -DSIM_WITH_RELAY -c -o $@ $<

# One object of each kind, with one symbol that can be seen, and its copies.
$(BUILD)/all_backend.o: $(BUILD)/image.o $(backend_sources:%=$(BUILD)/src/%.o) image.ld
$(BUILD)/all_relay.o: $(BUILD)/image_relay.o $(relay_sources:%=$(BUILD)/src/%.o) image.ld
$(BUILD)/all_%.o:
	ld -r -T image.ld -o $@ $(filter %.o,$^)
	objcopy -G sim_image $(renamed:%=--redefine-sym %) $@

relay_images = $(patsubst %,$(BUILD)/image_%.o,0 1 2 3 4 5)
backend_images = $(patsubst %,$(BUILD)/image_%.o,6 7 8 9 10 11)
$(relay_images): $(BUILD)/image_%.o: $(BUILD)/all_relay.o
	objcopy --redefine-sym sim_image=sim_image_$* $< $@
$(backend_images): $(BUILD)/image_%.o: $(BUILD)/all_backend.o
	objcopy --redefine-sym sim_image=sim_image_$* $< $@

$(BUILD)/sim: $(objects) $(relay_images) $(backend_images)
	$(CC) $(OPTIMIZE) -no-pie -o $@ $^ $(LDFLAGS)

check: $(BUILD)/sim
	@$(BUILD)/sim seeds.list

mutants:
	@PG_CONFIG="$(PG_CONFIG)" ./mutants

clean:
	rm -rf $(BUILD)

.PHONY: all check mutants clean
