// Package quiesce decides how many raft ticks a tenant's replica gets. Most groups on a host with a
// thousand tenants have no work, and their ticks would be most of the host's load. The host
// cluster's groups get every tick.
//
// A replica is in one [State]. At each tick, [Tracker.Step] looks the state up in the table in
// tracker.go. With the default timeouts, a tick is 200 ms and the states have these effects:
//
//	state      meaning                                       leader ticks  follower ticks
//	-----      -------                                       ------------  --------------
//	Active     none of the others                            every tick    every tick
//	Throttled  active on an overloaded host                  1 in 3        1 in 5
//	Idle       only heartbeats for two election timeouts     1 in 3        1 in 5
//	Asleep     idle, and no member of the group has clients  1 in 15       none
//	Waking     asleep, but a client has connected here       every tick    none; wakes the leader
//	Overdue    asleep, but the leader's heartbeat is late    -             none; wakes the leader
//
// Waking and Overdue last for one tick. [Overload] decides when the host is overloaded. The package
// has no clock, goroutine or network access.
//
// # Safety
//
// A replica with fewer ticks campaigns later and keeps its leader for longer. Neither affects
// safety. Additional ticks would be unsafe for read leases, and this package never adds any.
//
// # Liveness
//
//   - An idle or throttled leader sends a heartbeat every 3/5 of an election timeout, so even
//     followers that get every tick do not time out.
//   - Any request causes messages other than plain heartbeats, which make all replicas active.
//   - A replica that hears nothing for longer than expected becomes active. Replacing a stalled
//     leader therefore takes one or two ticks longer if the group is idle, 3 seconds longer if it
//     is asleep, and five times as long while the host is overloaded. A leader whose connections
//     have closed is replaced immediately in every state.
//   - Without pre-votes all replicas stay active, because a replica that starts must hear from its
//     leader in time.
//
// # Falling asleep
//
// A group sleeps only if all replicas agree. An idle follower without clients flags its heartbeat
// responses as "ready to sleep" ([SleepMark]). An idle leader without clients waits until all
// responses to its last heartbeats have that flag. It then flags its next heartbeats, which
// announces the longer heartbeat interval. A group stays awake if one of its replicas does not
// respond.
//
// A follower wakes the leader by responding to the last heartbeat again, without the flag. It does
// that before it gets ticks again, so one lost heartbeat does not cause an election.
package quiesce
