# natstool, the tests' own NATS client. Needs libnats and libcrypto; for a libnats
# elsewhere: make NATS_CFLAGS=-I... NATS_LIBS='-L... -lnats'.

CC ?= cc
CFLAGS ?= -O2 -g
NATS_CFLAGS ?= $(shell pkg-config --cflags libnats 2>/dev/null)
NATS_LIBS ?= $(or $(shell pkg-config --libs libnats 2>/dev/null),-lnats)

WARNINGS = -Wall -Wextra -Werror

all: build/natstool build/clockshift.so build/newer_nats.so

build/natstool: natstool.c Makefile
	mkdir -p build
	$(CC) -std=c11 $(WARNINGS) $(CFLAGS) $(NATS_CFLAGS) natstool.c -o $@ $(LDFLAGS) $(NATS_LIBS) -lcrypto -lpthread

# For LD_PRELOAD: sets the clock of a test's server, see there.
build/clockshift.so: clockshift.c Makefile
	mkdir -p build
	$(CC) -std=c11 $(WARNINGS) $(CFLAGS) -shared -fPIC clockshift.c -o $@ $(LDFLAGS) -ldl

# For LD_PRELOAD: libnats acts as a version that we don't know.
build/newer_nats.so: newer_nats.c Makefile
	mkdir -p build
	$(CC) -std=c11 $(WARNINGS) $(CFLAGS) -shared -fPIC newer_nats.c -o $@ $(LDFLAGS) -Wl,-z,lazy -ldl

clean:
	rm -rf build

.PHONY: all clean
