# The reference publisher and the two latency probes. For a libnats elsewhere:
# make NATS_CFLAGS=-I... NATS_LIBS='-L... -lnats'; for a libpq elsewhere:
# make PQ_CFLAGS=-I... PQ_LIBS='-L... -lpq'.

CC ?= cc
CFLAGS ?= -O2 -g
NATS_CFLAGS ?= $(shell pkg-config --cflags libnats 2>/dev/null)
NATS_LIBS ?= $(or $(shell pkg-config --libs libnats 2>/dev/null),-lnats)
PQ_CFLAGS ?= $(shell pkg-config --cflags libpq 2>/dev/null)
PQ_LIBS ?= $(or $(shell pkg-config --libs libpq 2>/dev/null),-lpq)

COMPILE = $(CC) -std=c11 -Wall -Wextra -Werror $(CFLAGS) $(NATS_CFLAGS)

all: build/limit build/latency build/paced

build/limit: limit.c bench.h Makefile
	mkdir -p build
	$(COMPILE) limit.c -o $@ $(LDFLAGS) $(NATS_LIBS) -lpthread

build/latency build/paced: build/%: %.c bench.h Makefile
	mkdir -p build
	$(COMPILE) $(PQ_CFLAGS) $< -o $@ $(LDFLAGS) $(NATS_LIBS) $(PQ_LIBS) -lpthread

clean:
	rm -rf build

.PHONY: all clean
