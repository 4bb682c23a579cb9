/*
 * bridge.pml
 *	  From a source's transactions through its sidecars to the stream: the
 *	  ordinary read, the cheap read, receipts, outcomes and takeovers.
 *
 * Each call is one step, because the source locks a table for it. A sidecar with
 * an offer may choose either read at any time. It notices no failover or restore
 * by itself, as behind a pooler. src/bridge/README.md explains it.
 *
 * Sets are bit masks. A cursor is the set of the numbers that it has passed.
 * A failover gives the numbers that it has lost to other events, so an event is
 * its number, or its number + EVENTS. A lease is not counted in time: it has
 * ended when another sidecar gets one.
 *
 * Sizes:  EVENTS, 2 or 3. CHAIN has the numbers whose event follows the one before
 *         it in its aggregate. DEAD has those of dead letters, as after a resend.
 *         OWN_EVENTS: how often a sidecar draws positions for events of its own.
 * Faults: TAKEOVERS, LOSSES of an answer, DUMPS that are restored, CHANGES by an
 *         operator, and one FAILOVER to a standby that lags.
 * Each name in an #ifdef that begins with BREAK_ takes one rule away.
 */

#ifndef EVENTS
#define EVENTS 3
#endif
#ifndef CHAIN
#define CHAIN 4
#endif
#ifndef DEAD
#define DEAD 0
#endif
#ifndef OWN_EVENTS
#define OWN_EVENTS 0
#endif
#ifndef TAKEOVERS
#define TAKEOVERS 0
#endif
#ifndef LOSSES
#define LOSSES 0
#endif
#ifndef DUMPS
#define DUMPS 0
#endif
#ifndef CHANGES
#define CHANGES 0
#endif

#define BIT(n) (1 << (n))
#define HAS(set, n) (((set) >> (n)) & 1)
#define LOWEST(set) ((set) & -(set))
#define NUMBER_OF(bit) ((bit) / 2)	/* for numbers up to 2 */
#define MAX(a, b) ((a) > (b) -> (a) : (b))
#define NOBODY 2
#define EVENT(n) (HAS(reused, n) -> (n) + EVENTS : (n))
#define NUMBER(e) ((e) % EVENTS)
#define UNSEEN (source.committed & ~source.seen)

/* The time of a receipt tells it from one with the same id that a failover has lost. */
#define TIME_OF(id) ((id) + 64 * has_failed_over)
#define ID_OF(time) ((time) % 64)

/* What a standby has. The latest receipt is its time, and the fields after that. */
typedef Source
{
	byte committed;
	byte listed[EVENTS];		/* the receipt that lists a number as unfinished */
	byte time, follows, seen, reserved;
	byte holder = NOBODY;
	bool is_foreign				/* the cursor came with a dump */
}

typedef Sidecar
{
	byte shown;					/* the time of its receipt */
	byte given;					/* the receipt * EVENTS + the number of its last event */
	byte last_position;
	byte position[2 * EVENTS];	/* the log; 0: not there */
	byte receipt[2 * EVENTS];	/* outbox.bridge_event; 0: no row */
	byte published, dead;
	bool has_lease, has_offer;
	bool relays_wait, is_unsaved	/* after an operator's change */
}

Source source, standby;
Sidecar sidecars[2];
#define me sidecars[s]

byte begun, durable, reused;
byte stream, sequence[2 * EVENTS];
bool has_standby, has_failed_over;
byte takeovers = TAKEOVERS, losses = LOSSES, dumps = DUMPS, changes = CHANGES, own_events = OWN_EVENTS;

#define ANY_NUMBER(test) (test(0) || test(1) || EVENTS > 2 && test(2))
#define ANY_EVENT(test) (test(0) || test(1) || test(2) || test(3) || EVENTS > 2 && (test(4) || test(5)))
#define IS_OUTCOME(e) (me.receipt[e] > 0 && HAS(me.published, e))
#define IS_REPEATED(n) (source.listed[n] > 0 && source.listed[n] * EVENTS + (n) > me.given)
#define IS_CUT_OFF(n) (source.listed[n] == ID_OF(source.time) && IS_REPEATED(n))
#define HAS_REPORT (ANY_EVENT(IS_OUTCOME) || me.relays_wait)

/* Reads that would change nothing but the receipt are left out, so that every run ends. */
#define HAS_WORK \
	(HAS_REPORT || UNSEEN != 0 || ANY_NUMBER(IS_REPEATED) || !me.has_lease || me.shown != source.time || source.is_foreign)

#ifdef BREAK_NEXT_SHOWN
#define IS_SHOWN true
#elif defined(BREAK_NEXT_SHOWN_TIME)
#define IS_SHOWN (ID_OF(me.shown) == ID_OF(source.time))
#else
#define IS_SHOWN (me.shown == source.time)
#endif
#ifdef BREAK_NEXT_NATIVE
#define IS_NATIVE true
#else
#define IS_NATIVE (!source.is_foreign)
#endif
#ifdef BREAK_NEXT_GIVEN
#define HAS_LAST_PAGE true
#else
#define HAS_LAST_PAGE (!ANY_NUMBER(IS_CUT_OFF))
#endif

/* These live within one step. */
byte i, page, repeated;
bool is_lost, is_valid;

/* The properties have names, so that Spin's message says which one broke. */
bool finished_is_published = true, published_survives = true, order_is_kept = true, sequence_rises = true;
bool sent_is_pending = true, change_is_saved = true, nothing_is_lost = true;

/* ------------------------------------------------------------ the source */

inline copy(to, from)
{
	to.committed = from.committed;
	to.time = from.time;
	to.follows = from.follows;
	to.seen = from.seen;
	to.reserved = from.reserved;
	to.holder = from.holder;
	to.is_foreign = from.is_foreign;
	for (i : 0 .. EVENTS - 1) { to.listed[i] = from.listed[i] }
	i = 0
}

/* A page is all that is new, or the beginning of a backlog. */
inline choose_page()
{
	if
	:: page = UNSEEN
	:: page = LOWEST(UNSEEN)
	fi
}

inline make_receipt(valid_receipt)
{
	source.follows = valid_receipt;
	source.time = TIME_OF(ID_OF(source.time) + 1);
	source.seen = source.seen | page;
	for (i : 0 .. EVENTS - 1) { source.listed[i] = (HAS(page, i) -> ID_OF(source.time) : source.listed[i]) }
}

inline reserve()
{
	source.reserved = MAX(source.reserved, me.last_position + HAS(page, 0) + HAS(page, 1) + HAS(page, 2))
}

inline finish_outcomes()
{
	for (i : 0 .. 2 * EVENTS - 1)
	{
		if
		:: HAS(me.published, i) && me.receipt[i] == source.listed[NUMBER(i)] -> source.listed[NUMBER(i)] = 0
		:: else
		fi
	}
}

/* The unfinished events that the sidecar has yet to get. */
inline find_repeated()
{
	repeated = 0;
	for (i : 0 .. EVENTS - 1) { repeated = repeated | (IS_REPEATED(i) -> BIT(i) : 0) }
}

/* The limit of a page's bytes may leave only its first event. Receipts come in their order, and then numbers. */
inline cut_page_short()
{
	for (i : 0 .. EVENTS - 1)
	{
		if
		:: HAS(repeated, i) && (page == 0 || source.listed[i] < source.listed[NUMBER_OF(page)]) -> page = BIT(i)
		:: else
		fi
	}
}

inline end_call()
{
	for (i : 0 .. EVENTS - 1)
	{
		finished_is_published = !HAS(source.seen, i) || source.listed[i] > 0 || HAS(stream, EVENT(i));
		assert(finished_is_published)
	}
	i = 0;
	page = 0;
	repeated = 0;
	is_valid = false;
	is_lost = false
}

/* ------------------------------------------------------------- a sidecar */

inline may_lose_answer()
{
	if
	:: losses > 0 -> losses--; is_lost = true; me.has_lease = false; me.has_offer = false
	:: true
	fi
}

inline forget_outcomes()
{
	for (i : 0 .. 2 * EVENTS - 1) { me.receipt[i] = (HAS(me.published, i) -> 0 : me.receipt[i]) }
}

/* DROP */
inline drop()
{
	for (i : 0 .. 2 * EVENTS - 1)
	{
		me.receipt[i] = 0;
		me.position[i] = (HAS(me.published, i) -> me.position[i] : 0)
	}
	i = 0;
	me.given = 0;
	me.dead = 0;
	me.has_lease = false;
	me.has_offer = false
}

/* An event that the log has already keeps its position. */
inline store(n)
{
	if
	:: HAS(page, n) ->
		me.receipt[EVENT(n)] = source.listed[n];
		me.given = MAX(me.given, source.listed[n] * EVENTS + n);
		if
		:: me.position[EVENT(n)] == 0 -> me.last_position++; me.position[EVENT(n)] = me.last_position
		:: else
		fi
	:: else
	fi
}

/* outbox.source_read() for a sidecar whose receipt is valid. It may leave its page, or have it cut short. */
inline read_on()
{
	finish_outcomes();
	me.is_unsaved = false;
	find_repeated();
	if
	:: repeated == 0 -> choose_page()
	:: repeated != 0 || me.has_offer && HAS_REPORT
	fi;
	make_receipt(me.shown);
	may_lose_answer();
#ifdef BREAK_NEXT_AFTER_REPEATS
	me.has_offer = !is_lost;
#else
	me.has_offer = !is_lost && repeated == 0;
#endif
#ifndef BREAK_NEXT_AFTER_FAILURES
	me.has_offer = me.has_offer && (DEAD & ~source.seen) == 0;
#endif
	find_repeated();
	if
	:: page = repeated
	:: page = 0; cut_page_short()
	fi;
	reserve();
	if
	:: !is_lost ->
		forget_outcomes();
		for (i : 0 .. EVENTS - 1) { store(i) }
		me.dead = me.dead | page & DEAD;
		me.shown = source.time;
		me.relays_wait = false;
		me.has_lease = true;
		sidecars[1 - s].has_lease = false
	:: else
	fi
}

/* outbox.source_read() for any other that may work. It translates a dump's cursor. */
inline start_over()
{
	make_receipt(0);
	source.is_foreign = false;
	may_lose_answer();
	if
	:: !is_lost ->
		drop();
		me.shown = source.time;
		me.last_position = MAX(me.last_position, source.reserved)
	:: else
	fi
}

inline read()
{
	is_valid = !source.is_foreign && me.shown != 0 &&
		(me.shown == source.time || source.holder == s && me.shown == source.follows);
	source.holder = s;
	durable = source.committed;
	if
	:: is_valid -> read_on()
	:: else -> start_over()
	fi;
	end_call()
}

/* outbox.source_next() */
inline read_cheaply()
{
	choose_page();
#ifdef BREAK_NEXT_NATIVE
	/* In this cluster, a dump's snapshot may show any transaction. */
	source.seen = source.seen | (source.is_foreign -> UNSEEN & ~page : 0);
	source.is_foreign = false;
#endif
#ifdef BREAK_NEXT_XIP
	source.seen = source.seen | begun & ~source.committed & (LOWEST(page) - 1);
#endif
#ifdef BREAK_NEXT_ONE_SNAPSHOT
	/* The running transactions commit between the statement that reads and the one that takes the snapshot. */
	source.seen = source.seen | begun & ~source.committed;
	source.committed = begun;
#endif
	make_receipt(me.shown);
#ifndef BREAK_NEXT_RESERVE
	reserve();
#endif
#ifndef BREAK_NEXT_FLUSH
	durable = source.committed;
#endif
	may_lose_answer();
	if
	:: !is_lost ->
#ifdef BREAK_NEXT_KEEPS_OUTCOMES
		forget_outcomes();
#endif
#ifdef BREAK_NEXT_SORTED
		for (i : 1 .. EVENTS) { store(EVENTS - i) }
#else
		for (i : 0 .. EVENTS - 1) { store(i) }
#endif
#ifdef BREAK_NEXT_FREES_NO_RELAY
		me.relays_wait = false;
#endif
		me.shown = source.time
	:: else
	fi;
	end_call()
}

/* A relay sends each aggregate's events in the order of their positions. */
#define IS_PENDING(e) (me.position[e] > 0 && !HAS(me.published | me.dead, e))
#define AGGREGATE(e) (HAS(CHAIN, NUMBER(e)) -> (NUMBER(e) == 2 && HAS(CHAIN, 1) -> 0 : NUMBER(e) - 1) : NUMBER(e))
#define HOLDS_UP(f) (AGGREGATE(f) == AGGREGATE(e) && IS_PENDING(f) && me.position[f] < me.position[e])
#define MAY_SEND (me.has_lease && !me.relays_wait && IS_PENDING(e) && !ANY_EVENT(HOLDS_UP))

#define IS_FIRST_COPY (e == EVENT(NUMBER(e)) && !HAS(stream, e))
#define HAS_PREDECESSOR (IS_FIRST_COPY && HAS(CHAIN, NUMBER(e)))
#define PREDECESSOR EVENT(NUMBER(e) - 1)

/* An event that a failover has lost is sent too, but nothing is promised of it. */
inline send()
{
	published_survives = !IS_FIRST_COPY || HAS(durable, NUMBER(e));
	order_is_kept = !HAS_PREDECESSOR || HAS(stream, PREDECESSOR);
	sequence_rises = !HAS_PREDECESSOR || has_failed_over || sequence[PREDECESSOR] < me.position[e];
	sent_is_pending = !HAS(DEAD, NUMBER(e));
	change_is_saved = !me.is_unsaved;
	assert(published_survives);
	assert(order_is_kept);
	assert(sequence_rises);
	assert(sent_is_pending);
	assert(change_is_saved);
	sequence[e] = (IS_FIRST_COPY -> me.position[e] : sequence[e]);
	stream = stream | BIT(e);
	me.published = me.published | BIT(e)
}

/* ------------------------------------------------------------- processes */

/* TURN: a transaction draws its number when its aggregate's last one has ended. Its commit need not be durable. */
proctype writer(byte n)
{
end:
	do
	:: atomic { !HAS(begun, n) && (n == 0 || HAS((HAS(CHAIN, n) -> source.committed : begun), n - 1)) ->
		begun = begun | BIT(n) }
	:: atomic { HAS(begun & ~source.committed, n) -> source.committed = source.committed | BIT(n) }
	od
}

proctype bridge(byte s)
{
end:
	do
	:: atomic { (source.holder == s && HAS_WORK || source.holder == NOBODY && s == 0) -> read() }
	:: atomic { source.holder == 1 - s && takeovers > 0 -> takeovers--; sidecars[1 - s].has_lease = false; read() }
	:: atomic { source.holder != s && me.shown != 0 -> drop(); me.shown = 0 }
	:: atomic { me.has_offer && UNSEEN != 0 && IS_SHOWN && IS_NATIVE && HAS_LAST_PAGE -> read_cheaply() }
	:: atomic { me.has_lease && changes > 0 -> changes--; me.relays_wait = true; me.is_unsaved = true }
	:: atomic { own_events > 0 -> own_events--; me.last_position = me.last_position + EVENTS }
	od
}

proctype relay(byte s, e)
{
end:
	do
	:: atomic { MAY_SEND -> send() }
	od
}

proctype disasters()
{
end:
	do
	:: atomic { dumps > 0 && source.time > 0 && begun == source.committed -> dumps--; source.is_foreign = true }
#ifdef FAILOVER
	:: atomic { !has_standby -> copy(standby, source); has_standby = true }
	:: atomic { has_standby && !has_failed_over ->
		copy(source, standby);
		has_failed_over = true;
		reused = (BIT(EVENTS) - 1) & ~source.committed;
		begun = source.committed;
		durable = source.committed }
#endif
	od
}

#define IS_UNFINISHED(n) (!HAS(DEAD, n) && (source.listed[n] > 0 || !HAS(stream, EVENT(n))))

init
{
	atomic
	{
		for (i : 0 .. EVENTS - 1) { run writer(i) }
		for (i : 0 .. 2 * EVENTS - 1) { run relay(0, i); run relay(1, i) }
		i = 0;
		run bridge(0);
		run bridge(1);
		run disasters()
	}
	timeout;
	nothing_is_lost = !ANY_NUMBER(IS_UNFINISHED);
	assert(nothing_is_lost)
}
