/*
 * nats_client.h
 *	  What the workers that talk to NATS have in common.
 */
#ifndef OUTBOX_NATS_CLIENT_H
#define OUTBOX_NATS_CLIENT_H

#include "publish/broker.h"

extern BrokerConfig outbox_nats_config(const char *client_name);
extern void outbox_nats_require_started(bool started);
extern void outbox_nats_close_at_exit(Broker **broker);
extern int outbox_nats_begin_exit(int code);

#endif /* OUTBOX_NATS_CLIENT_H */
