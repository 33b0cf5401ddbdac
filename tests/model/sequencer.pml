/* The sequencer: revisions out of a window that the placement group's log knows of, by an owner
 * that may be deposed without noticing (placement's sequencer).
 *
 * Two members own the placement group in turn. A member of this release answers a request at any
 * time after it has confirmed it (votes.pml). Member 0 starts with release b92cf3ee, which answers
 * from memory while it has a lease, and may be upgraded. The level then rises. A new owner waits for
 * its predecessor's lease only below that level. It continues from the window's end, or from the
 * exact number that an orderly Release left.
 *
 * Promised:  no revision is handed out twice, each is larger than all that were handed out or
 *            reported before it was asked for, and Current is never behind those. An orderly
 *            hand-over skips nothing.
 *
 * Mutations: UNCONFIRMED (a deposed owner goes on answering), NEVER_WAITS (not even for the old
 * release), RAISED_EARLY (the level rises beside the old release), WINDOW_EARLY (a window is used
 * before the log has it), RELEASE_FORGETS (Release does not stop what is answered before it is
 * proposed). */
#define LAST 7 /* revisions of the model */

byte window = 2;      /* the window's end, as the log has it */
byte exact = 0;       /* next number that a Release left; 0: none */
byte turn = 0;        /* epochs so far */
byte owner = 255;     /* by the log */
bool old = true;      /* member 0 runs b92cf3ee */
bool raised = false;  /* the level is 11 */
bool leased = false;  /* member 0 has a lease */
byte told = 0;        /* the largest number that was handed out or reported, to anybody */
byte given = 0;       /* one bit for each revision that was handed out */
bool skipped = false; /* an owner was lost, so that numbers may be skipped */

#define OWNS   (owner == m && mine == turn)
#define LEASES (m == 0 && old)
#ifdef UNCONFIRMED
#define MAY_ANSWER (serving && asked)
#else
#define MAY_ANSWER (serving && asked && (LEASES -> leased : confirmed))
#endif
#define ANSWERED asked = false; confirmed = false; before = 0

proctype member(byte m) {
	byte next, end_of_window, mine, before;
	bool serving, extends, asked, confirmed;
end:
	do
	/* It takes over: its Claim is in the log. */
	:: d_step { owner != m && turn < 3 && !serving -> turn++; mine = turn; owner = m; confirmed = false;
		if :: exact == 0 && turn > 1 -> skipped = true :: else fi }
#ifdef NEVER_WAITS
	:: d_step { OWNS && !serving ->
#else
	:: d_step { OWNS && !serving && (raised || !leased) ->
#endif
		if :: exact != 0 -> next = exact :: else -> next = window fi;
		if :: turn == 1 -> next = 1 :: else fi;
		window = next + 2; end_of_window = window; exact = 0; serving = true }
	:: d_step { !asked -> asked = true; before = told }
	:: d_step { serving && OWNS && asked && !LEASES -> confirmed = true }
	:: d_step { serving && OWNS && LEASES -> leased = true }
	:: d_step { m == 0 -> leased = false }
	/* Allocate. */
	:: d_step { MAY_ANSWER && next < end_of_window && next < LAST ->
		assert(next > before && !(given & 1 << next)); assert(skipped || next == told + 1);
		given = given | 1 << next; told = (next > told -> next : told); next++; ANSWERED }
	/* Current. */
	:: d_step { MAY_ANSWER -> assert(next - 1 >= before); told = (next - 1 > told -> next - 1 : told); ANSWERED }
	/* It extends its window; the log refuses that of an owner that was deposed. */
#ifdef WINDOW_EARLY
	:: d_step { serving && end_of_window < next + 2 && end_of_window < LAST -> end_of_window++; extends = true }
	:: d_step { extends -> extends = false; if :: OWNS -> window = end_of_window :: else fi }
#else
	:: d_step { serving && OWNS && end_of_window < LAST && end_of_window < next + 2 -> window++; end_of_window = window }
#endif
	/* It learns of its successor, or restarts, possibly with this release. */
	:: atomic { serving -> serving = false; mine = 0; skipped = true; ANSWERED;
		if :: owner == m -> owner = 255 :: else fi;
		if :: m == 0 -> old = false :: true fi }
#ifdef RAISED_EARLY
	:: d_step { serving && OWNS -> raised = true }
#else
	:: d_step { serving && OWNS && !old -> raised = true }
#endif
	/* An orderly hand-over: it stops, and leaves the exact number. */
	:: d_step { serving && OWNS -> exact = next; owner = 255;
#ifndef RELEASE_FORGETS
		serving = false; leased = (leased && m != 0)
#endif
		}
	od
}

init {
	atomic { run member(0); run member(1) }
}
