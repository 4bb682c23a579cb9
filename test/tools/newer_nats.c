/*
 * newer_nats.c
 *	  For LD_PRELOAD: libnats reports version 9.8.7, and treats an empty
 *	  payload as it does since 3.14.
 */
#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif

#include <dlfcn.h>
#include <stddef.h>
#include <stdint.h>

/* Of libnats, which the server loads later. */
extern int	natsMsg_GetDataLength(const void *msg);
extern int	natsMsgHeader_encodedLen(const void *msg);

uint32_t nats_GetVersionNumber(void);
const char *natsMsg_GetData(const void *msg);
int natsMsgHeader_EncodedLength(const void *msg);

uint32_t
nats_GetVersionNumber(void)
{
	return 0x090807;
}

const char *
natsMsg_GetData(const void *msg)
{
	const char *(*original) (const void *);

	*(void **) &original = dlsym(RTLD_NEXT, "natsMsg_GetData");
	return natsMsg_GetDataLength(msg) == 0 ? NULL : original(msg);
}

int
natsMsgHeader_EncodedLength(const void *msg)
{
	return natsMsgHeader_encodedLen(msg);
}
