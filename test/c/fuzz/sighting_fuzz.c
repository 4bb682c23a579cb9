/*
 * sighting_fuzz.c
 *	  The headers and body of any stored message (src/wire/sighting.c): nothing is read beyond
 *	  them, and other headers after an id of ours never change which event it names.
 */
#include <string.h>

#include "fuzz.h"
#include "wire/sighting.h"

int
LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
	static const char ours[] = "NATS/1.0\r\nNats-Msg-Id: 30313233-3435-3637-3839-616263646566\r\n";
	FuzzInput input = {data, size};
	char *block = fuzz_take_bytes(&input, size);
	char *joined = malloc(sizeof(ours) - 1 + size);
	OutboxSighting sighting;

	if (outbox_sighting_read(block, size, &sighting))
		property(sighting.position >= 0);
	property(outbox_sighting_payload_size(block, size) >= 0);
	property(joined != NULL);
	memcpy(joined, ours, sizeof(ours) - 1);
	memcpy(joined + sizeof(ours) - 1, block, size);
	property(outbox_sighting_read(joined, sizeof(ours) - 1 + size, &sighting));
	property(memcmp(sighting.event_id, "0123456789abcdef", 16) == 0 && sighting.kind != OUTBOX_COPY_REPLAYED);
	sighting.structured = true;
	outbox_sighting_read_owner(ours, sizeof(ours) - 1, block, size, "a", "b", &sighting);
	property(sighting.position >= 0 && (sighting.has_attributes || !sighting.names_erased));
	free(joined);
	free(block);
	return 0;
}
