/* Confirmation on arrival: a request is confirmed before it reaches its shard, and gets its revision
 * from the same sequencer at any later time (shard/ownership/horizon.go).
 *
 * Sequencer 1 may be replaced by sequencer 2 without noticing. The shard starts with an owner on
 * another member, and then moves to the member of sequencer 1. Besides the confirmed writes, the
 * shard serves reads, writes and parts of cross-shard transactions whose revisions come from a
 * request that began at the owner. Clients also ask the sequencer directly, as a new watch does.
 *
 * Promised:  the shard's revisions increase, no write gets a revision at or below one that the shard
 *            has been read at, and a write's revision is above all that were reported before it began.
 *
 * Mutations: NO_FIRST_RESPONSE (a new owner trusts a confirmation before the sequencer has answered
 * it once), IGNORES_READS, IGNORES_PARTS (their epochs are not recorded).
 *
 * ONE_LOG asks whether a store with one shard can skip the confirmation, because its log orders all
 * writes. It cannot: a watch that starts at sequencer 2 never passes through that log, and misses a
 * later write. With FENCED, sequencer 2 serves only after the shard's owner has heard of it. That
 * holds, but the sequencer then depends on the shard, so kvd does not do it. */
#define WINDOW 4 /* the first revision of sequencer 2 */
#define LAST   7

byte next[3] = { 0, 1, WINDOW };
byte epoch = 1;     /* of the newest sequencer that serves */
bool moved = false; /* the owner is on the member of sequencer 1 */
byte newest = 0;    /* the newest epoch that this owner has heard of */
bool answered = false; /* that epoch has answered a request of this owner */
byte used = 0;      /* the highest revision at which the shard was written or read */
byte told = 0;      /* the highest revision that any client has seen */

#define ROOM(e) (next[e] < (e == 1 -> WINDOW : LAST))

inline hear(e, direct) {
	if
	:: e > newest -> newest = e; answered = direct
	:: e == newest && direct -> answered = true
	:: else
	fi
}

inline raise(x, to) { x = (to > x -> to : x) }

inline write(e) {
	assert(next[e] > used);
	used = next[e]; next[e]++; raise(told, used)
}

active proctype cluster() {
end:
	do
#ifdef FENCED
	:: d_step { epoch == 1 && moved -> hear(2, false); epoch = 2 }
	:: d_step { epoch == 1 && !moved -> epoch = 2 }
#else
	:: d_step { epoch == 1 -> epoch = 2 }
#endif
	:: d_step { !moved -> moved = true; newest = 0; answered = false }
	/* A write whose request for a revision begins at the owner. */
	:: d_step { ROOM(epoch) -> hear(epoch, true); write(epoch) }
	/* A part of a cross-shard transaction, whose coordinator asks after the shard is reserved. */
	:: d_step { ROOM(epoch) ->
#ifndef IGNORES_PARTS
		hear(epoch, true);
#endif
		write(epoch) }
	/* A read at a revision that its gateway has requested. */
	:: d_step {
#ifndef IGNORES_READS
		hear(epoch, false);
#endif
		raise(used, next[epoch] - 1); raise(told, used) }
	/* A new watch. */
	:: d_step { raise(told, next[epoch] - 1) }
	od
}

/* A client of the member of sequencer 1. */
active [2] proctype client() {
	byte before;
	d_step { before = told }
end_confirm:
#ifndef ONE_LOG
	epoch == 1;
#endif
end_write:
	d_step { moved && ROOM(1) &&
#ifdef NO_FIRST_RESPONSE
		newest <= 1 ->
#else
		newest == 1 && answered ->
#endif
		assert(next[1] > before); write(1); before = 0 }
}
