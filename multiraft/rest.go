package multiraft

import (
	"sync/atomic"

	"github.com/lni/dragonboat/v4/raftpb"
)

// Most groups of a host with a thousand clusters have nothing to do, and their ticks would be most
// of its work. So a replica of a cluster other than the first one rests while it has a leader, or
// is it, and hears heartbeats or their answers and nothing else. Then it has short queues, and is
// given fewer ticks: a leader one in three, a follower one in five, with the usual timeouts.
//
//   - Safety: a replica whose clock is slow elects later and holds on to its leader for longer.
//     Nothing rests on either being soon.
//   - A leader that rests sends a heartbeat in three fifths of an election timeout, as idle ones do
//     anyway (see idleHeartbeats). So it keeps followers that do not rest, of whatever build.
//   - A replica that has heard nothing for longer than that has all ticks again, so a leader that
//     stands still is replaced a tick or two later than otherwise. One whose process has ended is
//     replaced at once, as ever: see succession.
//   - Whatever somebody asks of a group makes messages go round, which end the rest of all its
//     replicas.
//   - Without pre-votes nobody rests: a replica that starts must hear of its leader in time.

// restAfter is for how many election timeouts there must have been no news.
const restAfter = 2

// clusterOf is the number of the cluster that a group belongs to, the upper half of its id.
func clusterOf(shard uint64) uint64 { return shard >> 32 }

// rest is what tells whether a replica rests. Times are strikes of the clock.
type rest struct {
	// heard is when the last message came, news the last that was no mere heartbeat or answer.
	heard, news atomic.Uint64
	// rests belongs to the clock.
	rests bool
}

// note takes in the messages that have come from a member.
func (h *Host) note(all []raftpb.Message) {
	now := h.clock.strikes.Load()
	for i := range all {
		m := &all[i]
		if clusterOf(m.ShardID) == 0 {
			continue
		}
		if r := h.replica(m.ShardID); r != nil {
			if r.rest.heard.Store(now); !plainBeat(m) || r.sleep.hear(m) {
				r.rest.news.Store(now)
			}
		}
	}
}

// plainBeat tells whether m is a heartbeat, or the answer to one, that confirms no read.
func plainBeat(m *raftpb.Message) bool {
	return (m.Type == raftpb.Heartbeat || m.Type == raftpb.HeartbeatResp) && m.Hint == 0 && m.HintHigh == 0
}

// pace returns one of how many ticks the replica gets now; 0 is none. election is the timeout in
// ticks.
func (r *replica) pace(now, election uint64, strained bool) (every uint64) {
	beat := max(election*3/5, 1)
	l := r.leader.Load()
	// One that has just started is waited for, and there are few of them at a time.
	may := clusterOf(r.shard) != 0 && r.host.cfg.PreVote && l != nil && r.elected.Load()
	quiet := may && l.Leader != 0 && now > r.rest.news.Load()+restAfter*election
	silence := now - min(r.rest.heard.Load(), now)
	slept := quiet && r.sleep.said.Load()
	sleeps := slept && silence <= (sleepBeats+1)*beat
	rests := sleeps || quiet && silence <= beat+1
	if rests && !r.rest.rests {
		r.shortenQueues()
	}
	r.rest.rests = rests
	willing := r.sleep.consider(rests)
	switch {
	case sleeps && willing:
		return r.sleepOn(l, beat)
	case slept && l.Leader != r.id:
		r.rouse(l)
		return 0
	case sleeps, !rests && (!may || !strained):
		return 1
	case l.Leader == r.id, l.Leader == 0:
		return beat
	}
	return election
}
