/* The conversion of an etcd cluster in place (feature/adopt/plan/decide.go).
 *
 * Three members run etcd, the conversion or kvd. A quorum that runs etcd acknowledges writes, and
 * the third member may miss them. A converting member reads the others' reports one at a time, so
 * they can be outdated when it acts, and it can lose them in a crash. The operator may return a
 * member to etcd until that member has a plan. A member's log may turn out to be unfit for a
 * replay. If no fit log is as new, the member refuses, and the operator lets etcd repair its log.
 *
 * Promised:  all members build the same plan, and it has every write that etcd ever acknowledges.
 *            The conversion never gets stuck (no invalid end state).
 *
 * Mutations: NO_FENCE (etcd restarts behind a reported fence), ANY_SOURCE (the source need not have
 * the newest log), ANY_FENCE (a plan counts after a fence was undone), BUILDS_EARLY (before all
 * members have the plan), KEEPS_PLAN (an outdated plan is not discarded), IGNORES_KVD (a member that
 * runs kvd does not count as having the plan), SKIPS_UNFIT (any fit log beats an unfit one). */
#define N 3
#define WRITES 2
#define UNDOS 2
#define ETCD 0
#define CONVERTING 1
#define KVD 2

byte runs[N];
byte last[N];                /* the last write in etcd's log */
byte fence[N];               /* the fence's ID, or 0 */
byte undone[N];
bit unfit[N];
byte acked = 0, undos = 0;
/* A plan has one base-4 digit for each member's fence. holds is 0 without a plan. */
byte holds[N], source[N], content[N];
byte built = 0, built_content = 0;

#define A ((m + 1) % N)
#define B ((m + 2) % N)
#define DIGIT(plan, i) ((plan >> (2 * (i))) & 3)
#ifdef SKIPS_UNFIT
#define NEWER(i) (!unfit[m] && (unfit[i] || last[m] > last[i] || last[m] == last[i] && m > i))
#else
#define NEWER(i) (!unfit[m] && (last[m] > last[i] || last[m] == last[i] && (unfit[i] || m > i)))
#endif
#define LACKS(i) (unfit[i] || last[i] < last[m])
#define REFUSES (unfit[m] && LACKS(A) && LACKS(B))
#define READY(i) (runs[i] == CONVERTING && fence[i] != 0 && holds[i] == 0)
#ifdef ANY_SOURCE
#define BEATEN(i) (READY(i) && m > i)
#else
#define BEATEN(i) (READY(i) && NEWER(i))
#endif
#ifdef ANY_FENCE
#define FITS(plan, i) true
#else
#define FITS(plan, i) (DIGIT(plan, i) == fence[i])
#endif
#define OFFERS(i) (runs[i] == CONVERTING && holds[i] != 0 && source[i] == i && FITS(holds[i], m))
#define AGREES(i) (runs[i] == CONVERTING && holds[i] == holds[m])
#define CHANGED(i) (runs[i] == CONVERTING && !FITS(holds[m], i))
#define CAN_FENCE (runs[m] == CONVERTING && fence[m] == 0)
#define HOLDING (runs[m] == CONVERTING && holds[m] != 0)

inline fetch(i) {
	holds[m] = holds[i]; source[m] = i; content[m] = content[i]; seen = 0
}

inline build() {
	assert(content[m] >= acked && (built == 0 || built == holds[m]));
	built = holds[m]; built_content = content[m]; runs[m] = KVD; seen = 0
}

proctype member(byte m) {
	/* seen is what the current round has learned from member A: its fence, or else 1. */
	byte seen = 0;
	do
	:: d_step { runs[m] == ETCD && runs[A] == ETCD && last[m] == acked && acked < WRITES ->
		acked++; last[m] = acked; last[A] = acked; assert(built == 0) }
	:: d_step { runs[m] == ETCD -> runs[m] = CONVERTING }
	:: d_step { runs[m] == ETCD && undone[m] == 0 && fence[m] == 0 -> runs[m] = CONVERTING; unfit[m] = 1 }
	:: d_step { runs[m] == CONVERTING && holds[m] == 0 && (undos < UNDOS && !unfit[m] || REFUSES) ->
		undos++; runs[m] = ETCD; unfit[m] = 0; seen = 0;
#ifndef NO_FENCE
		undone[m]++; fence[m] = 0
#endif
	}
	:: d_step { CAN_FENCE && seen == 0 && runs[A] == CONVERTING -> seen = 1 }
	:: d_step { CAN_FENCE && seen != 0 && runs[B] == CONVERTING -> fence[m] = undone[m] + 1; seen = 0 }
	:: d_step { READY(m) && seen == 0 && BEATEN(A) -> seen = fence[A] }
	:: d_step { READY(m) && seen != 0 && BEATEN(B) ->
		holds[m] = fence[m] << (2 * m) | seen << (2 * A) | fence[B] << (2 * B); source[m] = m; content[m] = last[m]; seen = 0 }
	:: d_step { READY(m) && OFFERS(A) -> fetch(A) }
	:: d_step { READY(m) && OFFERS(B) -> fetch(B) }
#ifndef KEEPS_PLAN
	:: d_step { HOLDING && (CHANGED(A) || CHANGED(B)) -> holds[m] = 0; source[m] = 0; content[m] = 0; seen = 0 }
#endif
#ifdef BUILDS_EARLY
	:: d_step { HOLDING -> build() }
#endif
	:: d_step { HOLDING && seen == 0 && AGREES(A) -> seen = 1 }
	:: d_step { HOLDING && seen != 0 && AGREES(B) -> build() }
#ifndef IGNORES_KVD
	:: d_step { HOLDING && (runs[A] == KVD || runs[B] == KVD) -> build() }
#endif
	/* A crash, or a round in which B does not respond as needed. */
	:: d_step { seen != 0 -> seen = 0 }
	:: runs[m] == KVD -> break
	od
}

init {
	atomic { run member(0); run member(1); run member(2) }
}
