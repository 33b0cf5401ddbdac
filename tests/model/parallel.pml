/* Parallel commit of one group over two shards (shard/txn_group.go), next to a single-shard write,
 * a reader, changes of owners and the removal of records.
 *
 * The group writes one key in each shard. The writer writes another key of shard 0. Both shards
 * start with their owner on one member, in epoch 0. A change of owner loses all entries that are in
 * flight. The new owner takes the latches of a staged part and asks the other shard about it.
 *
 * Promised:  both shards commit or both abort; each shard applies revisions in order; a response
 *            "committed" is never followed by an abort, and "nothing was written" never comes with a
 *            commit; a read that begins after the response sees the group's writes; a group whose
 *            events a watch has seen is never aborted.
 * Live:      every staged part is decided and every record removed (ltl live, with weak fairness).
 *
 * Mutations, with the invariant of commitGroup that each one breaks: RESTAGES (1),
 * IN_FLIGHT_IS_ABSENT (2), ONE_PART_COMMITS and FORGET_EARLY (3), WRITE_PASSES and WRITE_REPEATED
 * (4), UNLATCH_AT_RESPONSE (5), CLIENT_ASKS (6). ONE_PART_DELIVERS breaks rule 1 of stagedParts
 * in package watch.
 */
#define NONE 0
#define COMMITTED 1
#define ABORTED 2

byte next = 1;      /* the sequencer's next revision */
byte rev;           /* the group's revision */
byte last[2];       /* the last revision that each shard applied */
byte epoch[2];
bool formed;        /* the committer is done with the group, whether or not it proposed anything */
bool latched[2];    /* the group's key is latched */
bool inFlight[2];   /* the part is proposed and not applied */
bool lost[2];       /* its epoch ended without it */
bool seen[2];       /* the first owner applied the part */
bool staged[2];     /* the log has the part and no decision */
byte decision[2];   /* the decision that the owner has queued */
byte outcome[2];    /* the decision that the log has */
bool record[2];
byte write;         /* the revision of the single-shard write while it is in flight */
bool behind;        /* that write follows a decision that is still in flight */
byte response;      /* what the client was told */
bool delivered;     /* a watch has seen the events */
byte changes;

#define OTHER(s) (1 - (s))
#define HELD(s) (inFlight[s] || (staged[s] && decision[s] == NONE))
#ifdef IN_FLIGHT_IS_ABSENT
#define PENDING(s) false
#else
#define PENDING(s) inFlight[s]
#endif

inline check() {
	assert(!(outcome[0] == COMMITTED && (outcome[1] == ABORTED || (lost[1] && !inFlight[1] && !staged[1] && outcome[1] == NONE))));
	assert(!(outcome[1] == COMMITTED && (outcome[0] == ABORTED || (lost[0] && !inFlight[0] && !staged[0] && outcome[0] == NONE))));
	assert(!((response == COMMITTED || delivered) && (outcome[0] == ABORTED || outcome[1] == ABORTED)));
	assert(!(response == ABORTED && (outcome[0] == COMMITTED || outcome[1] == COMMITTED)))
}

/* Only the tenure that staged a part takes the group's word for the outcome. */
inline tell(s, what) {
	if
	:: epoch[s] == 0 && staged[s] && decision[s] == NONE -> decision[s] = what
	:: else
	fi
}

proctype coordinator() {
	if
	:: d_step { epoch[0] == 0 && epoch[1] == 0 ->
		latched[0] = true; latched[1] = true; rev = next; next++; inFlight[0] = true; inFlight[1] = true; formed = true }
	:: d_step { epoch[0] != 0 || epoch[1] != 0 -> formed = true }; goto done
	fi;
	if
#ifdef ONE_PART_COMMITS
	:: d_step { seen[0] ->
#else
	:: d_step { seen[0] && seen[1] ->
#endif
		response = COMMITTED; tell(0, COMMITTED); tell(1, COMMITTED);
#ifdef UNLATCH_AT_RESPONSE
		latched[0] = false; latched[1] = false;
#endif
		check() }
	:: d_step { lost[0] || lost[1] -> response = ABORTED; tell(0, ABORTED); tell(1, ABORTED); check() }
#ifdef CLIENT_ASKS
	:: d_step { !inFlight[1] && !staged[1] && !record[1] -> response = ABORTED; check() }
#endif
	/* The member is cut off, and never learns what became of its proposals. */
	:: skip
	fi;
done:
	skip
}

/* The log of a shard applies what is in flight, in order. */
proctype log(byte s) {
end:
	do
	:: d_step { inFlight[s] && !(s == 0 && write != 0 && write < rev) -> inFlight[s] = false; staged[s] = true; seen[s] = epoch[s] == 0 }
	:: d_step { decision[s] != NONE ->
		outcome[s] = decision[s]; decision[s] = NONE; staged[s] = false; latched[s] = false;
		if
		:: s == 0 -> behind = false
		:: else
		fi;
		if
		:: outcome[s] == COMMITTED -> assert(rev > last[s]); last[s] = rev; record[s] = true
		:: else
		fi;
		check() }
	:: d_step { s == 0 && write != 0 && !behind && !(inFlight[0] && rev < write) -> assert(write > last[0]); last[0] = write; write = 0 }
	od
}

/* An undecided participant asks the other one. Time passes between the answer and the decision. */
proctype recovery(byte s) {
	byte answer, e;
end:
	do
	:: d_step { staged[s] && decision[s] == NONE && !PENDING(OTHER(s)) ->
		e = epoch[s];
		answer = (staged[OTHER(s)] || record[OTHER(s)] -> COMMITTED : ABORTED) };
		d_step {
			if
			:: epoch[s] == e && staged[s] && decision[s] == NONE -> decision[s] = answer
			:: else
			fi;
			answer = NONE; e = 0
		}
#ifdef FORGET_EARLY
	:: d_step { record[s] -> record[s] = false }
#else
	:: d_step { record[s] && !staged[OTHER(s)] && !inFlight[OTHER(s)] -> record[s] = false }
#endif
	od
}

proctype writer() {
#ifdef WRITE_PASSES
	d_step { write = next; next++; behind = decision[0] != NONE }
#else
	d_step { !HELD(0) -> write = next; next++; behind = decision[0] != NONE }
#endif
}

proctype reader() {
end:
	response == COMMITTED;
	d_step { !latched[1] -> assert(outcome[1] == COMMITTED) }
}

proctype hub() {
end:
#ifdef ONE_PART_DELIVERS
	d_step { staged[0] -> delivered = true; check() }
#else
	d_step { staged[0] && staged[1] -> delivered = true; check() }
#endif
}

inline changeOwner(s) {
	changes++; epoch[s]++; decision[s] = NONE; latched[s] = staged[s];
	if
	:: inFlight[s] -> lost[s] = true;
#ifndef RESTAGES
		inFlight[s] = false
#endif
	:: else
	fi;
	/* An owner that succeeds itself proposes its writes again, unless a part is undecided. */
	if
#ifdef WRITE_REPEATED
	:: s == 0 -> behind = false
#else
	:: s == 0 && staged[0] -> write = 0; behind = false
#endif
	:: else
	fi
}

proctype depose() {
end:
	do
	:: d_step { changes < 3 -> changeOwner(0) }
	:: d_step { changes < 3 -> changeOwner(1) }
	od
}

init {
	atomic { run coordinator(); run log(0); run log(1); run recovery(0); run recovery(1); run writer(); run reader(); run hub(); run depose() }
}

#ifdef LIVE
ltl live { <> [] (formed && !staged[0] && !staged[1] && !record[0] && !record[1]) }
#endif
