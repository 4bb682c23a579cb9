# Coverage-guided fuzzing of what parses or checks input from outside: libFuzzer
# with AddressSanitizer and UBSan, and properties instead of "doesn't crash".
#
#	make check			all targets: replays corpus/NAME, then fuzzes FUZZ_SECONDS each
#	make check-NAME		only NAME_fuzz
#	make available		fails, and says why, if there is no libFuzzer; then "make check"
#						replays the corpora only, with any compiler
#	make minimize		takes over into corpus/ what adds coverage, out of build/corpus/
#
# NAME_fuzz.c is linked with the archives of the plain folders, and with a fake
# NATS client (libnats' header is needed, not the library).
# "../../../scripts/fuzz SECONDS" is the long run.
#
# A failed input is left in build/failed/; "build/clang/NAME_fuzz FILE" runs it
# again. Once it is understood, it belongs into corpus/NAME.
#
# A new target: NAME_fuzz.c, and a readable input or two in corpus/NAME.

SRC = ../../../src
BUILD = build
FUZZ_SECONDS ?= 5
NATS_CFLAGS ?= $(shell pkg-config --cflags libnats 2>/dev/null)

NAMES = $(patsubst %_fuzz.c,%,$(sort $(wildcard *_fuzz.c)))
HEADERS = $(wildcard *.h ../*.h $(SRC)/*/*.h)

FUZZ_CC ?= clang
CC ?= gcc
SANITIZE = address,undefined -fno-sanitize-recover=all -fno-omit-frame-pointer
ALL_CFLAGS = -std=gnu11 -O1 -g -Wall -Wextra -Werror -I$(SRC) -I. $(NATS_CFLAGS) $(CFLAGS)

# Which of the two builds the machine can do: "clang" fuzzes, "replay" replays.
PROBE = int LLVMFuzzerTestOneInput(const char *d, unsigned long n) { return d && n && 0; }
KIND := $(shell folder=$$(mktemp -d) && \
	if echo '$(PROBE)' | $(FUZZ_CC) -fsanitize=fuzzer,address,undefined -x c -o $$folder/probe - >/dev/null 2>&1; \
	then echo clang; else echo replay; fi; rm -rf "$$folder")

all: $(NAMES:%=$(BUILD)/$(KIND)/%_fuzz)

include $(SRC)/plain.mk
clang_COMPILE = $(FUZZ_CC) $(ALL_CFLAGS) -fsanitize=fuzzer-no-link,$(SANITIZE)
replay_COMPILE = $(CC) $(ALL_CFLAGS) -fsanitize=$(SANITIZE)
$(eval $(call plain_rules,$(SRC),$(BUILD)/$(KIND),$$($(KIND)_COMPILE)))

# What a target is made of: its own object, the common ones, and the archives.
common = fuzz_input.c reference.c fake_nats.c fake_server.c $(if $(filter replay,$(KIND)),replay.c)
objects = $(patsubst %.c,$(BUILD)/$(KIND)/%.o,$(1)_fuzz.c $(common)) $(call plain_archives,$(BUILD)/$(KIND))

$(BUILD)/clang/%.o: %.c $(HEADERS) Makefile
	@mkdir -p $(@D)
	$(clang_COMPILE) -c -o $@ $<
$(BUILD)/replay/%.o: %.c $(HEADERS) Makefile
	@mkdir -p $(@D)
	$(replay_COMPILE) -c -o $@ $<

.SECONDEXPANSION:
$(BUILD)/clang/%_fuzz: $$(call objects,$$*)
	$(FUZZ_CC) -fsanitize=fuzzer,$(SANITIZE) -o $@ $^ -lcrypto -lpthread
$(BUILD)/replay/%_fuzz: $$(call objects,$$*)
	$(CC) -fsanitize=$(SANITIZE) -o $@ $^ -lcrypto -lpthread
.SECONDARY:

check: all
	@./run $(KIND) $(FUZZ_SECONDS) $(NAMES)
check-%: $(BUILD)/$(KIND)/%_fuzz
	@./run $(KIND) $(FUZZ_SECONDS) $*

available:
	@test $(KIND) = clang || { echo "NOT BUILT: $(FUZZ_CC) can't build with -fsanitize=fuzzer (on Debian: clang, libclang-rt-*-dev); corpora are replayed only"; exit 1; }

minimize: available all
	@./run minimize 0 $(NAMES)

clean:
	rm -rf $(BUILD)

.PHONY: all check available minimize clean
