/* The conversion of an etcd cluster in place (feature/adopt/plan/decide.go).
 *
 * Three members run etcd, the conversion or kvd. A quorum that runs etcd acknowledges writes, and
 * the third member may miss them. A converting member reads the others' reports one at a time, so
 * they can be outdated when it acts, and it can lose them in a crash. The operator may return a
 * member to etcd until that member has a plan. A member's log may turn out to be unfit for a
 * replay. If no fit log is as new, the member refuses, and the operator lets etcd repair its log.
 *
 * A run has at most one of these faults. The last member's database is CORRUPT. Its directory is
 * OUTDATED: it is from before a restore and looks newest, until the operator replaces it. It was
 * ABSENT while the others were replaced, and knows neither of them. Or a fourth member was REMOVED,
 * and only the first member knows that the removal is committed. Differences are always detected;
 * the simulation in feature/adopt/plan covers what two members can compare.
 *
 * Promised:  all members build the same plan, and it has every write that etcd ever acknowledges.
 *            The plan's data is neither corrupt nor outdated.
 *            The conversion never gets stuck (no invalid end state).
 *
 * Mutations: NO_FENCE (etcd restarts behind a reported fence), ANY_SOURCE (the source need not have
 * the newest log), ANY_FENCE (a plan counts after a fence was undone), BUILDS_EARLY (before all
 * members have the plan), KEEPS_PLAN (an outdated plan is not discarded), IGNORES_KVD (a member that
 * runs kvd does not count as having the plan), SKIPS_UNFIT (any fit log beats an unfit one),
 * NO_VOTE (a corrupt member can be the source), ANY_HISTORY (Raft histories are not compared),
 * IGNORES_CALLERS (a member asks only those in its log), OWN_REMOVALS (a member believes only the
 * removals that it knows itself). */
#define N 3
#define WRITES 2
#define UNDOS 2
#define ETCD 0
#define CONVERTING 1
#define KVD 2
#define WRONG 255            /* the content of a corrupt or outdated directory */

mtype = { CORRUPT, OUTDATED, ABSENT, REMOVED };
mtype fault;
bit lost[N];                 /* the member knows no current member */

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
#define HAS(kind, i) (fault == kind && i == N - 1)
#define REPLICATES(i) (runs[i] == ETCD && !HAS(OUTDATED, i) && !lost[i])
#ifdef NO_VOTE
#define OUTVOTED(i) false
#else
#define OUTVOTED(i) HAS(CORRUPT, i)
#endif
#ifdef ANY_HISTORY
#define ONE_HISTORY true
#else
#define ONE_HISTORY (fault != OUTDATED)
#endif
#define LISTS_REMOVED(i) (fault == REMOVED && i != 0)
#ifdef OWN_REMOVALS
#define AWAITS_REMOVED LISTS_REMOVED(m)
#else
#define AWAITS_REMOVED (LISTS_REMOVED(m) && LISTS_REMOVED(A) && LISTS_REMOVED(B))
#endif
#ifdef SKIPS_UNFIT
#define NEWER(i) (!unfit[m] && !OUTVOTED(m) && (OUTVOTED(i) || unfit[i] || last[m] > last[i] || last[m] == last[i] && m > i))
#else
#define NEWER(i) (!unfit[m] && !OUTVOTED(m) && (OUTVOTED(i) || last[m] > last[i] || last[m] == last[i] && (unfit[i] || m > i)))
#endif
#define LACKS(i) (OUTVOTED(i) || unfit[i] || last[i] < last[m])
#define REFUSES (unfit[m] && !OUTVOTED(m) && LACKS(A) && LACKS(B))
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
#define CAN_FENCE (runs[m] == CONVERTING && fence[m] == 0 && !lost[m] && ONE_HISTORY && !AWAITS_REMOVED)
#define HOLDING (runs[m] == CONVERTING && holds[m] != 0)

inline fetch(i) {
	holds[m] = holds[i]; source[m] = i; content[m] = content[i]; seen = 0
}

inline build() {
	assert(content[m] != WRONG && content[m] >= acked && (built == 0 || built == holds[m]));
	built = holds[m]; built_content = content[m]; runs[m] = KVD; seen = 0
}

proctype member(byte m) {
	/* seen is what the current round has learned from member A: its fence, or else 1. */
	byte seen = 0;
	do
	:: d_step { REPLICATES(m) && REPLICATES(A) && last[m] == acked && acked < WRITES ->
		acked++; last[m] = acked; last[A] = acked; assert(built == 0) }
	:: d_step { runs[m] == ETCD -> runs[m] = CONVERTING }
	:: d_step { runs[m] == ETCD && undone[m] == 0 && fence[m] == 0 -> runs[m] = CONVERTING; unfit[m] = 1 }
	:: d_step { runs[m] == CONVERTING && holds[m] == 0 && (undos < UNDOS && !unfit[m] || REFUSES) ->
		undos = (undos < UNDOS -> undos + 1 : undos); runs[m] = ETCD; unfit[m] = 0; seen = 0;
#ifndef NO_FENCE
		undone[m]++; fence[m] = 0
#endif
	}
#ifndef IGNORES_CALLERS
	:: d_step { runs[m] == CONVERTING && lost[m] && (runs[A] == CONVERTING || runs[B] == CONVERTING) -> lost[m] = 0 }
#endif
	/* The members refuse, and the operator replaces the outdated directory. */
	:: d_step { HAS(OUTDATED, m) && runs[m] == CONVERTING && runs[A] == CONVERTING && runs[B] == CONVERTING && fence[m] == 0 ->
		fault = 0; last[m] = 0 }
	:: d_step { CAN_FENCE && seen == 0 && runs[A] == CONVERTING -> seen = 1 }
	:: d_step { CAN_FENCE && seen != 0 && runs[B] == CONVERTING -> fence[m] = undone[m] + 1; seen = 0 }
	:: d_step { READY(m) && seen == 0 && BEATEN(A) -> seen = fence[A] }
	:: d_step { READY(m) && seen != 0 && BEATEN(B) ->
		holds[m] = fence[m] << (2 * m) | seen << (2 * A) | fence[B] << (2 * B); source[m] = m; seen = 0;
		content[m] = (HAS(CORRUPT, m) || HAS(OUTDATED, m) -> WRONG : last[m]) }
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
	if
	:: skip
	:: fault = CORRUPT
	:: fault = OUTDATED; last[N - 1] = WRITES + 1
	:: fault = ABSENT; lost[N - 1] = 1
	:: fault = REMOVED
	fi;
	atomic { run member(0); run member(1); run member(2) }
}
