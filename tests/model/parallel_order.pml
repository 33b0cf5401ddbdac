/* Revisions and reads in one shard of a parallel commit (shard/coordinator). Rule numbers
 * refer to the section "Safety" of that package's comment. The model relies on parallel.pml for
 * the outcome, and reduces the other shards to one vote.
 *
 * Two groups each increment or only read a counter. One plain write increments the counter too, and
 * another writes a different key. Reads and watch progress can happen at any time. A run has up to
 * EVENTS of these events: an owner fails or hands over, a reservation expires, another shard loses
 * its part, the sequencer fails, or a split moves the counter. A coordinator can stall anywhere.
 *
 * Safety:  the shard applies revisions in order, and loses no increment. No write appears at or
 *          below a revision that was read or resolved. A group without effects returns the value at
 *          its revision. Without a failure, no revision is skipped.
 *
 * Mutations:
 *   REVISION_EARLY     the group gets its revision before the reservation (1)
 *   NO_DRAIN           the shard is reserved while a request for a revision is in flight (1)
 *   WRITE_PASSES       a reserved shard requests a revision (1)
 *   WRITE_REPEATED     writes behind a lost decision are proposed again (1)
 *   OLD_SEQUENCER      a coordinator uses the deposed sequencer on its member (1)
 *   IGNORES_PART       evaluation ignores a part that is committed but not applied
 *   READ_NO_WAIT       a read ignores such a part
 *   LATCHES_VANISH     a new owner does not latch a staged part's keys
 *   RESOLVES_RESERVED  the resolved revision advances under a reservation
 *   NO_CONFIRM         a group without effects does not confirm its reservation and the read lease
 *   SPLIT_PASSES       a split does not wait for the reservation (7)
 *   HANDOVER_PASSES    a planned handover does not wait for the reservation (7)
 */
#ifndef EVENTS
#define EVENTS 2
#endif

#define NONE 0
mtype = { LATCHED, RESERVED, PROPOSED, STAGED, COMMIT, ABORT, WRITE, ASKING };

/* Processes 0 and 1 are the groups. */
#define INCREMENT 2
#define PUT 3
#define FREE 4

chan log = [6] of { mtype, byte }; /* the entries that are queued or in flight, and their authors */
mtype state[4];
byte rev[4], seen[4]; /* each process's revision, and the value that it evaluated */
mtype outcome[2];
byte latch = FREE;    /* the holder of the counter's latch */
byte value;           /* the counter in the store */
byte current;         /* the sequencer's revision */
byte oldNext;         /* the deposed sequencer's next revision */
bool started;         /* group 0 has sent its Acquire */
bool moved;           /* the counter belongs to the child of a split */
bool deposed;         /* a deposed owner still responds */
byte oldValue;        /* the counter in that owner's store */

/* History, for the assertions. */
byte last, applied, read, resolved, events;
bool failed;

#define ANY(x) (state[0] == x || state[1] == x)
#define DECIDED (ANY(COMMIT) || ANY(ABORT))
#define HELD (ANY(RESERVED) || ANY(PROPOSED) || ANY(STAGED))
#define DRAINED (state[INCREMENT] != ASKING && state[PUT] != ASKING)
#define QUIET (DRAINED && len(log) == 0 && !ANY(STAGED))
#define MAY_HAPPEN (events < EVENTS && OBSERVED)
#define NEWEST (state[0] == COMMIT -> seen[0] + 1 : (state[1] == COMMIT -> seen[1] + 1 : value))
#ifdef IGNORES_PART
#define EVALUATE value
#else
#define EVALUATE NEWEST
#endif
#ifdef READ_NO_WAIT
#define MAY_READ (read < current && latch == FREE)
#else
#define MAY_READ (read < current && latch == FREE && !ANY(COMMIT))
#endif
#ifdef RESOLVES_RESERVED
#define MAY_RESOLVE (resolved < current && QUIET)
#else
#define MAY_RESOLVE (resolved < current && QUIET && !HELD)
#endif
#define OBSERVED (!MAY_READ && !MAY_RESOLVE)

inline unlatch(p) { latch = (latch == p -> FREE : latch) }
inline release(p) { state[p] = NONE; unlatch(p) }
inline allocate() { current++; rev[_pid] = current }

active [2] proctype group() provided (OBSERVED) {
	bool exact;
	/* The groups are symmetric, so group 0 may as well start first. */
	_pid == 0 || started;
#ifdef REVISION_EARLY
	d_step { allocate() };
#endif
	if
	:: d_step { !moved && latch == FREE && !HELD ->
		latch = _pid; state[_pid] = LATCHED; seen[_pid] = EVALUATE; started = true };
#ifdef NO_DRAIN
		d_step { state[_pid] = (state[_pid] -> RESERVED : NONE) }
#else
		d_step { DRAINED -> state[_pid] = (state[_pid] -> RESERVED : NONE) }
#endif
	:: d_step { deposed -> seen[_pid] = oldValue; started = true }
	:: d_step { moved -> started = true }; goto done
	fi;
	if
	:: d_step { exact = seen[_pid] == NEWEST };
		d_step {
#ifdef NO_CONFIRM
			assert(exact);
#else
			assert(state[_pid] != RESERVED || exact);
#endif
			release(_pid); exact = false; seen[_pid] = 0 };
		goto done
#ifdef REVISION_EARLY
	:: skip
#else
	:: d_step { allocate() }
#endif
#ifdef OLD_SEQUENCER
	:: d_step { oldNext -> rev[_pid] = oldNext; oldNext = 0 }
#endif
	fi;
	d_step {
		if
		:: state[_pid] == RESERVED -> state[_pid] = PROPOSED; log!PROPOSED, _pid
		:: else -> rev[_pid] = 0; seen[_pid] = 0
		fi };
	/* Each owner learns the outcome, from the coordinator or through recovery. */
	do
	:: d_step { state[_pid] == STAGED && !outcome[_pid] && MAY_HAPPEN ->
		events++; failed = true; outcome[_pid] = ABORT }
	:: d_step { state[_pid] == STAGED ->
		outcome[_pid] = (outcome[_pid] -> outcome[_pid] : COMMIT);
		state[_pid] = outcome[_pid]; log!outcome[_pid], _pid; unlatch(_pid) }
	:: atomic { !state[_pid] -> outcome[_pid] = NONE; rev[_pid] = 0; seen[_pid] = 0; break }
	od;
done:
	skip
}

/* A write stops if its state is reset, which means that its epoch has ended. */
active [2] proctype writer() provided (OBSERVED) {
	if
	:: d_step { _pid == INCREMENT && latch == FREE ->
		latch = _pid; state[_pid] = LATCHED; seen[_pid] = EVALUATE }
	:: d_step { _pid == PUT -> state[_pid] = LATCHED }
	fi;
	/* A shard has one request for revisions in flight. */
#ifdef WRITE_PASSES
	d_step { DRAINED -> state[_pid] = (state[_pid] -> ASKING : NONE) };
#else
	d_step { DRAINED && !HELD -> state[_pid] = (state[_pid] -> ASKING : NONE) };
#endif
	d_step { if :: state[_pid] -> allocate() :: else fi };
	d_step { if :: state[_pid] -> state[_pid] = WRITE; log!WRITE, _pid :: else fi }
}

/* An owner that succeeds itself proposes its writes again, unless a part is undecided. */
inline endEpoch(repeat) {
	again = repeat;
	n = len(log);
	do
	:: n > 0 -> n--; log?kind, who; if :: again && kind == WRITE -> log!kind, who :: else fi
	:: else -> break
	od;
	for (who : 0 .. PUT) {
		if
		:: state[who] == STAGED || state[who] == COMMIT || state[who] == ABORT ->
			state[who] = STAGED;
#ifdef LATCHES_VANISH
			unlatch(who)
#else
			latch = who
#endif
		:: state[who] == WRITE && again
		:: else -> release(who); rev[who] = 0; seen[who] = 0
		fi
	};
	events++; again = false; kind = NONE; who = 0
}

active proctype shard() {
	mtype kind;
	byte who, n;
	bool again;
	do
	:: d_step { len(log) > 0 && OBSERVED ->
		log?kind, who;
		if
		:: kind == PROPOSED -> state[who] = STAGED
		:: kind == ABORT -> release(who)
		:: else ->
			assert(rev[who] > last);
			assert(rev[who] > resolved);
			assert(kind == WRITE || !moved);
			if
			:: who != PUT -> assert(rev[who] > read); assert(seen[who] == value); value++
			:: else
			fi;
			last = rev[who]; applied++; release(who); rev[who] = 0; seen[who] = 0
		fi;
		kind = NONE; who = 0 }

	/* A read or a watch uses the current revision whenever it may. That is the worst case. */
	:: d_step { MAY_READ -> read = current }
	:: d_step { MAY_RESOLVE -> resolved = current }

	/* Failures. */
	:: d_step { MAY_HAPPEN -> failed = true; deposed = true; oldValue = NEWEST; endEpoch(false) }
#ifdef WRITE_REPEATED
	:: d_step { MAY_HAPPEN -> failed = true; endEpoch(true) }
#else
	:: d_step { MAY_HAPPEN -> failed = true; endEpoch(!DECIDED && !ANY(STAGED)) }
#endif
	:: d_step { MAY_HAPPEN && ANY(RESERVED) ->
		events++; failed = true; who = state[1] == RESERVED; release(who); who = 0 }
	:: d_step { MAY_HAPPEN ->
		events++; failed = true; current++;
#ifdef OLD_SEQUENCER
		oldNext = current
#endif
		}

	/* Planned changes. */
#ifdef SPLIT_PASSES
	:: d_step { MAY_HAPPEN && !moved && QUIET -> events++; moved = true }
#else
	:: d_step { MAY_HAPPEN && !moved && QUIET && latch == FREE && !HELD -> events++; moved = true }
#endif
#ifdef HANDOVER_PASSES
	:: d_step { MAY_HAPPEN && QUIET && !ANY(LATCHED) -> endEpoch(false) }
#else
	:: d_step { MAY_HAPPEN && QUIET && !ANY(LATCHED) && !HELD -> endEpoch(false) }
#endif
	:: timeout -> assert(failed || applied == current); break
	od
}
