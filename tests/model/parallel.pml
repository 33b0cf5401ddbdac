/* Atomicity of a parallel commit across owners (shard/coordinator): one group over two
 * shards. Rule numbers refer to the section "Safety" of that package's comment. parallel_order.pml
 * covers revisions and reads, and parallel_wait.pml covers deadlocks.
 *
 * Any message can be late. A run also has up to FAULTS of these events: a Stage or its response is
 * lost, a Stage is duplicated, the coordinator is lost or gives up on an Acquire, a reservation
 * expires, an owner changes, or shard 1 splits or freezes for a merge into shard 0. A deposed owner
 * keeps responding from its old state, but cannot log anything.
 *
 * Safety:    shards, clients and watches see a commit only if both parts were logged. If a shard
 *            aborts or the transactions are retried, one part is never logged (at most once).
 * Liveness:  every reservation ends, every part is decided and every record is removed.
 *
 * Mutations:
 *   ONE_PART_COMMITS     the coordinator commits after one response
 *   ONE_PART_DELIVERS    a watch gets the events of one part (stagedParts in package watch)
 *   STAGES_UNRESERVED    a late part is accepted without a reservation (2)
 *   ACQUIRES_AGAIN       an Acquire is repeated (2)
 *   RESTAGES             a part is proposed again in the next epoch (2)
 *   ANY_ANCHOR           a merged shard takes its own part for that of the absorbed shard (2)
 *   STAGES_EARLY         a part is sent before all reservations exist (3)
 *   RESERVED_IS_ABSENT   an inquiry ignores a reservation (3)
 *   IN_FLIGHT_IS_ABSENT  an inquiry ignores a proposed part (3)
 *   ABORT_NOT_LOGGED     a deposed owner reports an abort (3)
 *   ASKS_CHILD           an inquiry follows the written key instead of the first key (3)
 *   FORGET_EARLY         a record is removed while the other decision is only queued (4)
 *   TIMEOUT_ABORTS       the coordinator takes a lost response for a refusal (5)
 *   NO_HORIZON           the coordinator believes every reported abort (5)
 *   FROZEN_IS_CERTAIN    the coordinator believes a frozen shard, which reports no horizon (5)
 *   RESPONDS_EARLY       a result reaches the client right after evaluation (6)
 *   FREEZE_PASSES        a reserved shard freezes (7)
 *   NO_TIMEOUT           a reservation outlives its group while the coordinator is connected
 */
#ifndef FAULTS
#define FAULTS 5
#endif

#define NONE 0
/* UNKNOWN is a reported abort whose horizon does not rule out a forgotten commit. */
mtype = { RESERVED, PROPOSED, STAGED, COMMITTED, ABORTED, UNKNOWN, SENT, ACCEPTED, GRANTED };

/* The coordinator and the network. */
mtype acquire[2] = SENT;
mtype stage[2];     /* SENT, ACCEPTED, and then the response */
bool resent[2];     /* an earlier copy of the Stage may have been accepted */
bool late[2];       /* a copy is in the network, and its response will be ignored */
mtype decide[2];    /* the coordinator's decision, in the network */
mtype answer[2];    /* the response to this shard's inquiry, in the network */
bool finished, lost;

/* The shards. */
mtype part[2];      /* RESERVED and PROPOSED exist only in the owner's memory */
mtype queued[2];    /* the decision that waits for the log */
mtype record[2];
bool remembered[2]; /* the replica remembers the removed commit record */
bool horizon[2];    /* the replica's horizon covers the group's revision */
mtype deposed[2];   /* a deposed owner's view: STAGED, COMMITTED or UNKNOWN */
bool split, frozen, merged;

/* History, for the assertions. */
bool logged[2], sawCommit, sawAbort;
byte faults;

#define OTHER (1 - s)
#define HOST(s) (merged -> 0 : s)
#define FROZEN(s) (s == 1 && frozen)
#define UNDECIDED(s) (part[s] == STAGED && !queued[s])
#define EVALUATED (acquire[0] == GRANTED && acquire[1] == GRANTED)
#define CLEAN (finished && !part[0] && !part[1] && !record[0] && !record[1])
#define MAY_FAIL (faults < FAULTS)

/* PART is what a request for the first key of shard s finds. */
#ifdef ANY_ANCHOR
#define PART(s) part[HOST(s)]
#else
#define PART(s) part[s]
#endif

/* The response PENDING only causes a retry, so the model delays the request instead. */
#if defined(RESERVED_IS_ABSENT)
#define PENDING(s) (PART(s) == PROPOSED)
#elif defined(IN_FLIGHT_IS_ABSENT)
#define PENDING(s) (PART(s) == RESERVED)
#else
#define PENDING(s) (PART(s) == RESERVED || PART(s) == PROPOSED)
#endif

#ifdef STAGES_UNRESERVED
#define ACCEPTS(s) (PART(s) == RESERVED || !PART(s) && !record[s] && !frozen && !merged)
#else
#define ACCEPTS(s) (PART(s) == RESERVED && !FROZEN(s))
#endif

#ifdef ABORT_NOT_LOGGED
#define DEPOSED_RESPONDS(s) deposed[s]
#else
#define DEPOSED_RESPONDS(s) (deposed[s] == STAGED || deposed[s] == COMMITTED)
#endif

inline check() {
	assert(!sawCommit || logged[0] && logged[1]);
	assert(!sawAbort || !logged[0] || !logged[1])
}

inline observe(outcome) {
	sawCommit = sawCommit || outcome == COMMITTED;
	sawAbort = sawAbort || outcome == ABORTED;
	check()
}

inline inquire(t, reply) {
	if
#ifdef FROZEN_IS_CERTAIN
	:: FROZEN(t) -> reply = ABORTED
#else
	:: FROZEN(t) -> reply = UNKNOWN
#endif
	:: !FROZEN(t) && !record[HOST(t)] && PART(t) == STAGED -> reply = STAGED
	:: else ->
		record[HOST(t)] = (record[HOST(t)] -> record[HOST(t)] : ABORTED);
		if
		:: record[HOST(t)] == COMMITTED || remembered[HOST(t)] -> reply = COMMITTED
#ifdef NO_HORIZON
		:: else -> reply = ABORTED
#else
		:: else -> reply = (horizon[HOST(t)] -> UNKNOWN : ABORTED)
#endif
		fi
	fi
}

inline learn(t, outcome) {
	if
	:: UNDECIDED(t) -> queued[t] = outcome
	:: part[t] == RESERVED && outcome == ABORTED -> part[t] = NONE
	:: else
	fi
}

inline abandon(t) {
	late[t] = late[t] || stage[t] == SENT; stage[t] = NONE; resent[t] = false
}

/* The result ABORTED allows the coordinator or the client to run the transactions again. */
inline finish(result, decision) {
	finished = true; decide[0] = decision; decide[1] = decision;
	abandon(0); abandon(1); observe(result)
}

inline resend() {
#ifdef TIMEOUT_ABORTS
	stage[s] = ABORTED
#else
	stage[s] = SENT; resent[s] = true
#endif
}

#define EITHER(reply) (stage[0] == reply || stage[1] == reply)

active proctype coordinator() {
	if
#if defined(ONE_PART_COMMITS)
	:: d_step { EITHER(STAGED) -> finish(COMMITTED, COMMITTED) }
#elif defined(RESPONDS_EARLY)
	:: d_step { EVALUATED -> finish(COMMITTED, NONE) }
#endif
	:: d_step { stage[0] == STAGED && stage[1] == STAGED || EITHER(COMMITTED) ->
		finish(COMMITTED, COMMITTED) }
	:: d_step { EITHER(ABORTED) || !acquire[0] || !acquire[1] -> finish(ABORTED, ABORTED) }
	/* If the only copy of a part was refused, the horizon does not matter. */
	:: d_step { stage[0] == UNKNOWN && !resent[0] || stage[1] == UNKNOWN && !resent[1] ->
		finish(ABORTED, ABORTED) }
	:: d_step { EITHER(UNKNOWN) -> finish(UNKNOWN, ABORTED) }
	:: d_step { MAY_FAIL && !EVALUATED -> faults++; finish(ABORTED, ABORTED) }
	:: d_step { MAY_FAIL -> faults++; lost = true; finish(UNKNOWN, NONE) }
	fi
}

active [2] proctype shard() {
	bit s = _pid - 1;
	mtype ignored;
end:
	do
	/* Acquire. A deposed owner can grant a reservation, but can never log the part. */
	:: d_step { acquire[s] == SENT ->
		if
		:: FROZEN(s) || HOST(s) != s || part[s] || record[s] -> acquire[s] = NONE
		:: else -> acquire[s] = GRANTED; part[s] = RESERVED
		fi }
	:: d_step { acquire[s] == SENT && deposed[s] -> acquire[s] = GRANTED }
#ifdef ACQUIRES_AGAIN
	:: d_step { stage[s] == SENT && !part[s] && !record[s] && !frozen && !merged ->
		part[s] = RESERVED }
#endif

	/* Stage. */
#ifdef STAGES_EARLY
	:: d_step { !finished && !stage[s] && acquire[s] == GRANTED -> stage[s] = SENT }
#else
	:: d_step { !finished && !stage[s] && EVALUATED -> stage[s] = SENT }
#endif
	:: d_step { stage[s] == SENT && ACCEPTS(s) -> PART(s) = PROPOSED; stage[s] = ACCEPTED }
	:: d_step { stage[s] == SENT && !ACCEPTS(s) && !PENDING(s) -> inquire(s, stage[s]) }
	:: d_step { stage[s] == SENT && DEPOSED_RESPONDS(s) -> stage[s] = deposed[s] }
	:: d_step { late[s] ->
		late[s] = false;
		if
		:: ACCEPTS(s) -> PART(s) = PROPOSED
		:: !ACCEPTS(s) && !PENDING(s) -> inquire(s, ignored); ignored = NONE
		:: else
		fi }
	:: d_step { part[s] == PROPOSED ->
		part[s] = STAGED; logged[s] = true;
		stage[s] = (stage[s] == ACCEPTED -> STAGED : stage[s]);
#ifdef ONE_PART_DELIVERS
		observe(COMMITTED)
#else
		/* A member that has both parts delivers the events to its watches. */
		observe((part[OTHER] == STAGED -> COMMITTED : NONE))
#endif
		}

	/* The decision. */
	:: d_step { decide[s] -> learn(HOST(s), decide[s]); decide[s] = NONE }
	:: d_step { queued[s] ->
		observe(queued[s]);
		record[s] = (queued[s] == COMMITTED -> COMMITTED : record[s]);
		part[s] = NONE; queued[s] = NONE; answer[s] = NONE }

	/* Recovery can begin at any time. */
	:: d_step { UNDECIDED(s) && !answer[s] && (FROZEN(OTHER) || !PENDING(OTHER)) ->
		inquire(OTHER, answer[s]) }
	:: d_step { UNDECIDED(s) && !answer[s] && DEPOSED_RESPONDS(OTHER) ->
		answer[s] = deposed[OTHER] }
#ifdef ASKS_CHILD
	:: d_step { UNDECIDED(s) && !answer[s] && s == 0 && split -> answer[s] = ABORTED }
#endif
	:: d_step { answer[s] ->
		learn(s, (answer[s] == STAGED || answer[s] == COMMITTED -> COMMITTED : ABORTED));
		answer[s] = NONE }
#ifdef NO_TIMEOUT
	:: d_step { part[s] == RESERVED && lost -> part[s] = NONE }
#else
	:: d_step { part[s] == RESERVED && finished -> part[s] = NONE }
#endif

	/* A shard sends its record to the other shard, removes it, and later forgets the commit. */
	:: d_step { record[s] && (UNDECIDED(OTHER) || part[OTHER] == RESERVED) ->
		learn(OTHER, record[s]) }
#ifdef FORGET_EARLY
	:: d_step { record[s] && !part[s] && (!part[OTHER] || queued[OTHER]) ->
#else
	:: d_step { record[s] && !part[s] && !part[OTHER] ->
#endif
		remembered[s] = remembered[s] || record[s] == COMMITTED; record[s] = NONE }
	:: d_step { remembered[s] -> remembered[s] = false; horizon[s] = true }

	/* Faults. */
	:: d_step { MAY_FAIL && stage[s] -> faults++; late[s] = late[s] || stage[s] == SENT; resend() }
	:: d_step { MAY_FAIL && decide[s] -> faults++; decide[s] = NONE }
	:: d_step { MAY_FAIL && part[s] == RESERVED -> faults++; part[s] = NONE }
	:: d_step { MAY_FAIL && HOST(s) == s ->
		faults++; queued[s] = NONE; answer[s] = NONE;
		deposed[s] = (record[s] == COMMITTED -> COMMITTED : (part[s] == STAGED -> STAGED : UNKNOWN));
#ifdef RESTAGES
		part[s] = (part[s] == RESERVED -> NONE : part[s]);
#else
		part[s] = (part[s] == STAGED -> STAGED : NONE);
#endif
		/* The old owner sees that its epoch ended without the part. */
		stage[s] = (stage[s] == ACCEPTED -> ABORTED : stage[s]) }
	od
}

active proctype placement() {
end:
	do
	:: d_step { MAY_FAIL && !split && !frozen && !merged && !part[1] -> faults++; split = true }
#ifdef FREEZE_PASSES
	:: d_step { MAY_FAIL && !frozen && !merged && part[1] == RESERVED -> faults++; frozen = true }
#endif
	:: d_step { MAY_FAIL && !frozen && !merged && !part[1] && !record[1] -> faults++; frozen = true }
	:: d_step { frozen -> frozen = false }
	:: d_step { frozen && !part[0] && !part[1] ->
		frozen = false; merged = true; horizon[0] = horizon[0] || horizon[1] || remembered[1] }
	/* Faults can stop at any time, so progress must not depend on them. */
	:: d_step { MAY_FAIL -> faults = FAULTS }
#ifndef LIVE
	:: timeout -> assert(CLEAN); break
#endif
	od
}

#ifdef LIVE
ltl live { <> [] CLEAN }
#endif
