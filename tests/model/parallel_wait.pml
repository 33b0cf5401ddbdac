/* Freedom from deadlock in the parallel commit (section "Progress" of shard/coordinator).
 *
 * Three transactions use the same two shards. Transactions 0 and 1 begin as groups of different
 * coordinators. Transaction 2 latches in key order and then joins a group of coordinator 0. A
 * transaction that is left out of its group also latches in key order. A plain write needs two keys
 * of shard 0. Conflicting latches are granted in arrival order, and nothing times out.
 *
 * Each attempt has an arbitrary priority, so the result holds however priorities are assigned. The
 * model does not show that a refused group is eventually admitted.
 *
 * Mutations, each of which deadlocks:
 *   EQUAL_WAITS       a group waits for a group of the same priority
 *   JUDGED_ONCE       a group continues to wait when the shard admits a different group
 *   WAITS_FOR_TXN     Acquire waits for the latches of a cross-shard transaction
 *   WAITS_INDIRECTLY  Acquire waits for a plain write that waits for such a transaction
 *   RESERVES_FIRST    the shard stops writing before the group has its latches
 *   ANY_ORDER         a transaction latches its shards in reverse order
 */
#define NONE 0
#define WRITER 3
#define FREE 4
#define TXNS 7 /* the set of all cross-shard transactions */
mtype = { SENT, WAITING, ADMITTED, RESERVED, STAGED, REFUSED, BLOCKED };

typedef Shard {
	byte group = FREE; /* the admitted group */
	byte queue;        /* the set of processes that hold or wait for latches */
	byte ahead[4];     /* the set of processes that each one waits for */
	mtype step[3]
};
Shard shard[2];
byte keys[4];          /* the set of keys that each process uses in a shard */
bit rank[3];           /* the priority of each transaction's group */
bool busy[2];          /* the coordinator has a group in these shards */

#define BIT(p) (1 << (p))
#define STEP(s) shard[s].step[me]
#define BOTH(x) (STEP(0) == x && STEP(1) == x)
#define HOLDER_IS(s, x) (shard[s].group != FREE && shard[s].step[shard[s].group] == x)
#define RESPONDED(s) (STEP(s) == RESERVED || STEP(s) == REFUSED || STEP(s) == BLOCKED)
#define OVERLAP(p) (keys[p] & keys[me] -> BIT(p) : 0)
#define CONFLICTS(s) (shard[s].queue & (OVERLAP(0) | OVERLAP(1) | OVERLAP(2) | OVERLAP(3)))

#ifdef EQUAL_WAITS
#define MAY_WAIT(s) (HOLDER_IS(s, STAGED) || rank[shard[s].group] <= rank[me])
#else
#define MAY_WAIT(s) (HOLDER_IS(s, STAGED) || rank[shard[s].group] < rank[me])
#endif

#if defined(WAITS_FOR_TXN)
#define BEHIND_TXN(s) false
#elif defined(WAITS_INDIRECTLY)
#define BEHIND_TXN(s) (CONFLICTS(s) & TXNS)
#else
#define BEHIND_TXN(s) (CONFLICTS(s) & TXNS || CONFLICTS(s) && shard[s].ahead[WRITER])
#endif

#ifdef ANY_ORDER
#define FIRST (me == 2)
#else
#define FIRST 0
#endif

inline enqueue(s) { shard[s].ahead[me] = CONFLICTS(s); shard[s].queue = shard[s].queue | BIT(me) }

inline unlatch(s) {
	shard[s].queue = shard[s].queue & ~BIT(me);
	for (i : 0 .. WRITER) { shard[s].ahead[i] = shard[s].ahead[i] & ~BIT(me) };
	i = 0
}

inline leave(s, keepLatches) {
	if :: !keepLatches -> unlatch(s) :: else fi;
	STEP(s) = NONE; shard[s].group = (shard[s].group == me -> FREE : shard[s].group)
}

/* One step of an owner's handling of Acquire. */
inline acquire(s) {
	if
	:: d_step { (STEP(s) == SENT || STEP(s) == WAITING) && shard[s].group == FREE ->
		shard[s].group = me; STEP(s) = ADMITTED;
		if
		:: latched
		:: !latched && BEHIND_TXN(s) -> STEP(s) = BLOCKED
		:: else -> enqueue(s)
		fi }
	:: d_step { STEP(s) == SENT && shard[s].group != FREE && !MAY_WAIT(s) -> STEP(s) = REFUSED }
#ifdef JUDGED_ONCE
	:: d_step { STEP(s) == SENT && shard[s].group != FREE && MAY_WAIT(s) -> STEP(s) = WAITING }
#endif
	:: d_step { STEP(s) == ADMITTED && !shard[s].ahead[me] -> STEP(s) = RESERVED }
	fi
}

proctype txn(byte me) {
	bool latched, retry, blocked = me == 2;
	byte i;
attempt:
	if
	:: d_step { blocked -> enqueue(FIRST) };
		d_step { !shard[FIRST].ahead[me] -> enqueue(1 - FIRST) };
		d_step { !shard[1 - FIRST].ahead[me] -> latched = true; blocked = false }
	:: else
	fi;
	atomic { !busy[me % 2] ->
		busy[me % 2] = true; STEP(0) = SENT; STEP(1) = SENT;
		if :: rank[me] = 0 :: rank[me] = 1 fi };
	do
	:: acquire(0)
	:: acquire(1)
	:: d_step { BOTH(RESERVED) -> STEP(0) = STAGED; STEP(1) = STAGED; latched = false }; break
	:: d_step { RESPONDED(0) && RESPONDED(1) && !BOTH(RESERVED) ->
		blocked = STEP(0) == BLOCKED || STEP(1) == BLOCKED; retry = true }; break
	od;
	if
	:: d_step { leave(0, latched) }
	:: d_step { leave(1, latched) }
	fi;
	d_step { leave(0, latched); leave(1, latched); busy[me % 2] = false; rank[me] = 0 };
	/* A client may give up. Otherwise its endless retries could hide a deadlock of the others. */
	if
	:: atomic { retry -> retry = false; goto attempt }
	:: d_step { unlatch(0); unlatch(1); latched = false; blocked = false; retry = false }
	fi
}

proctype writer(byte me) {
	byte i;
	d_step { enqueue(0) };
#ifdef RESERVES_FIRST
	d_step { !shard[0].ahead[me] && shard[0].group == FREE -> unlatch(0) }
#else
	d_step { !shard[0].ahead[me] && (shard[0].group == FREE || HOLDER_IS(0, ADMITTED)) ->
		unlatch(0) }
#endif
}

init {
	atomic {
		keys[2] = 1; keys[WRITER] = 3;
		if :: keys[0] = 1 :: keys[0] = 2 fi;
		if :: keys[1] = 1 :: keys[1] = 2 :: keys[1] = 4 fi;
		run txn(0); run txn(1); run txn(2); run writer(WRITER)
	}
}
