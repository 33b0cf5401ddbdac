/* Votes: how the sequencer confirms, without a clock or a ReadIndex, that it had no successor when a
 * request arrived (placement/sequencer/votes.go).
 *
 * Member 0 leads the placement group in term 1. The others elect a successor in term 2 at any time.
 * Meanwhile, member 0 changes the membership one voter at a time, from three voters to five and
 * then to four. A candidate counts its votes in the last committed membership, the one before it,
 * or the one that is pending. Any member may restart. Votes may be delayed without limit.
 *
 * Promised:  a request is confirmed only if no successor had been elected when it arrived.
 *
 * Mutations: TERM_RECORDED_LATE (a Raft vote leaves before its term is recorded), RESTART_FORGETS (a
 * restarted member reports the first term), NO_OWN_VOTE, ANY_TERM, ANY_MEMBER (non-voters count),
 * ONE_VOTE (the sender's vote is enough for any number of voters), JOINS_ROUND (a request uses
 * votes that were read before it arrived), IGNORES_CHANGE (the proof outlives membership changes). */
#define MEMBERS 5
#define CHANGES 3
#define BIT(m)  (1 << (m))
#define SIZE(s) (((s) & 1) + ((s) >> 1 & 1) + ((s) >> 2 & 1) + ((s) >> 3 & 1) + ((s) >> 4 & 1))
#define QUORUM(s, voters) (2 * SIZE((s) & (voters)) > SIZE(voters))

byte voters[CHANGES + 1] = { 7, 15, 31, 29 };
byte appended = 0, committed = 0; /* membership changes */

byte granted = 0;  /* the members whose Raft votes for the successor have left */
byte recorded = 0; /* the members that report term 2 */
bool elected = false;

byte proof = 0;    /* the membership that the last ReadIndex returned */
bool arrived = false, late = false; /* late: a successor existed when the request arrived */
byte counted = 0;  /* the membership in which the request's votes are counted */
byte votes = 0;    /* the other members whose votes are in flight or have arrived */

proctype member(byte m) {
end:
	do
	:: d_step { !(recorded & BIT(m)) -> recorded = recorded | BIT(m) }
#ifdef TERM_RECORDED_LATE
	:: d_step { granted = granted | BIT(m) }
#else
	:: d_step { recorded & BIT(m) -> granted = granted | BIT(m) }
#endif
	/* It restarts, and loses a term that was not durable. A term in which it has voted is durable. */
#ifdef RESTART_FORGETS
	:: d_step { m != 0 -> recorded = recorded & ~BIT(m) }
#else
	:: d_step { m != 0 && !(granted & BIT(m)) -> recorded = recorded & ~BIT(m) }
#endif
	/* It reads its term, for a request that it forwards or for a round. */
	:: d_step { m != 0 &&
#ifndef JOINS_ROUND
		arrived &&
#endif
#ifndef ANY_TERM
		!(recorded & BIT(m)) &&
#endif
		true -> votes = votes | BIT(m) }
	od
}

active proctype raft() {
end:
	do
	:: d_step { QUORUM(granted, voters[committed]) || QUORUM(granted, voters[appended]) ||
		committed > 0 && committed == appended && QUORUM(granted, voters[committed - 1]) -> elected = true }
	:: d_step { appended == committed && appended < CHANGES && !(recorded & 1) -> appended++ }
	/* An entry commits, and a ReadIndex succeeds, only with a quorum that is still in term 1. */
	:: d_step { committed < appended && QUORUM(~granted, voters[committed]) && !(recorded & 1) -> committed++ }
	:: d_step { committed == appended && QUORUM(~granted, voters[committed]) && !(recorded & 1) -> proof = committed }
	od
}

active proctype request() {
	d_step { arrived = true; late = elected }
end_check:
	d_step { arrived &&
#ifndef NO_OWN_VOTE
		!(recorded & 1) &&
#endif
#ifndef IGNORES_CHANGE
		proof == appended &&
#endif
		true -> counted = voters[proof] }
end_count:
#if defined(ANY_MEMBER)
	2 * SIZE(votes | 1) > SIZE(counted);
#elif defined(ONE_VOTE)
	votes & counted;
#else
	QUORUM(votes | 1, counted);
#endif
	assert(!late)
}

init {
	byte m;
	atomic { for (m : 0 .. MEMBERS - 1) { run member(m) } }
}
