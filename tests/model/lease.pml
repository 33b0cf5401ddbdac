/* Revocation of a lease in one round of Raft (leaseRecords in shard/lease_log.go, rules 8 and 9 of
 * package lessor), next to an earlier lease command, a put, a split and changes of owners.
 *
 * The lease has one key, in the left half of the shard. The split moves the lease records to the
 * child. Raft may drop any proposal, but a proposal of several commands only as a whole. A change of
 * owner loses any suffix of the entries in flight.
 *
 * Promised:  no key of the lease is deleted unless the lease is marked; once the revocation has
 *            returned or the record is dropped, no key is attached.
 *
 * Mutations, with the rule that each one breaks: SEPARATE_PROPOSALS and MARK_ALONE (1 of
 * leaseRecords), SPLIT_PASSES (2), DELETE_REPEATED (3), RESPOND_AT_MARK (9 of package lessor),
 * NO_FENCE (step 3 of attachments).
 */
mtype = { EARLIER, MARK, DELETE, PUT, SPLIT };
chan log = [5] of { mtype };

/* The replicated state. */
byte leaseSeq;          /* EARLIER has number 0, and MARK has number 1 */
bool marked, moved, dropped;
bool key = true, second;    /* the attached keys */

/* The first owner. */
bool serving = true, frozen;
bool leads;             /* the mark is pending and leads the writes */
bool started;           /* the mark was decided, so registrations wait for it */
bool putting;           /* a put holds the lease's latch */
bool planned, both;     /* the deletion is in the pipeline; it names the second key too */
bool deleted, responded;
byte proposals;

#define ROOM(n) (len(log) + n <= 5 && proposals < 7)

inline check() {
	assert(marked || !deleted);
	assert(!((responded || dropped) && (key || second)))
}

proctype apply() {
	mtype e;
end:
	do
	:: d_step { nempty(log) -> log ? e;
		if
		:: e == EARLIER && leaseSeq == 0 && !moved -> leaseSeq = 1
		:: e == MARK && leaseSeq == 1 && !moved -> leaseSeq = 2; marked = true
		:: e == DELETE && !deleted -> deleted = true; key = false; second = second && !both
		:: e == PUT -> second = true; putting = false
		:: e == SPLIT -> moved = true
		:: else
		fi;
		e = 0; check() }
	od
}

/* Every step may be repeated. A dropped proposal is a step that is not taken. */
proctype owner() {
end:
	do
	:: d_step { serving && leaseSeq == 0 && ROOM(1) -> proposals++; log ! EARLIER }
	:: d_step { serving && !started && !putting && !second && ROOM(1) -> putting = true; log ! PUT }
	:: d_step { serving && !started && !frozen -> started = true; leads = true }
	:: d_step { serving && leads && ROOM(1) -> proposals++; log ! MARK }
	:: d_step { serving && leads && marked -> leads = false }
#ifdef NO_FENCE
	:: d_step { serving && started && !planned -> planned = true; both = second }
#else
	:: d_step { serving && started && !planned && !putting -> planned = true; both = second }
#endif
	:: d_step { serving && planned && !deleted && ROOM(3) -> proposals++;
#ifndef SEPARATE_PROPOSALS
		if
#ifdef MARK_ALONE
		:: leads -> log ! MARK
#else
		:: leads -> log ! EARLIER; log ! MARK
#endif
		:: else
		fi;
#endif
		log ! DELETE }
#ifdef RESPOND_AT_MARK
	:: d_step { serving && marked && !responded -> responded = true; check() }
#else
	:: d_step { serving && marked && deleted && !responded -> responded = true; check() }
#endif
	:: d_step { serving && responded && !dropped -> dropped = true; check() }
	:: d_step { serving && !frozen -> frozen = true }
#ifdef SPLIT_PASSES
	:: d_step { serving && frozen && !moved && ROOM(1) -> proposals++; log ! SPLIT }
#else
	:: d_step { serving && frozen && !moved && !leads && ROOM(1) -> proposals++; log ! SPLIT }
#endif
	od
}

/* The entries that survive the first owner are those that apply took before this step. An owner that
 * succeeds itself proposes its writes again, unless a mark leads. It then ends a marked lease.
 */
proctype successor() {
	mtype e;
	d_step { serving = false;
		do
		:: nempty(log) -> log ? e
		:: empty(log) -> break
		od;
		e = 0 };
	if
#ifdef DELETE_REPEATED
	:: d_step { planned -> log ! DELETE }
#else
	:: d_step { planned && !leads -> log ! DELETE }
#endif
	:: skip
	fi;
end:
	d_step { marked && empty(log) -> key = false; second = false; dropped = true; check() }
}

init {
	atomic { run apply(); run owner(); run successor() }
}
