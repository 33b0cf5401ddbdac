package contention

import (
	"math/rand/v2"
	"time"
)

// action is a kind of client request.
type action string

const (
	failCompare action = "failed-compare"
	swap        action = "swap"
	putAll      action = "put-all"
	put         action = "put"
	get         action = "get"
	deleteRange action = "delete-range"
	useLease    action = "lease"
	lock        action = "lock"
	watch       action = "watch"
)

var actions = []action{failCompare, swap, putAll, put, get, deleteRange, useLease, lock, watch}

// Mix describes the request mix of one round of the stress test.
type Mix struct {
	Name string
	// Keys is the number of keys that the clients compete for. They are picked at even intervals
	// from the test keys that [traffic.Key] returns.
	Keys int
	// Weights is the relative frequency of each action.
	Weights map[action]int
	// GiveUpPercent is the percentage of actions that are canceled or time out, after a random time
	// of up to GiveUpWithin.
	GiveUpPercent int
	GiveUpWithin  time.Duration
	// ValueBytes is the minimum size of a value.
	ValueBytes int
	// AtSequencer sends all requests to the sequencer's member, which normally owns all shards.
	AtSequencer bool
	// OneMember runs a single-member cluster, which has the highest throughput on a small machine.
	OneMember bool
	// Spread starts the round with different owners for neighboring shards.
	Spread bool
}

// Fixed lists the predefined request mixes, which every stress test runs before any random ones.
var Fixed = []Mix{
	{Name: "FailedCompares", Keys: 8, Weights: map[action]int{failCompare: 100, putAll: 1}, OneMember: true},
	{Name: "CanceledWrites", Keys: 4, Weights: map[action]int{swap: 10, put: 10, get: 3, deleteRange: 1},
		GiveUpPercent: 70, GiveUpWithin: 300 * time.Millisecond},
	{Name: "Leases", Keys: 8, Weights: map[action]int{useLease: 20, failCompare: 1},
		GiveUpPercent: 30, GiveUpWithin: 300 * time.Millisecond, Spread: true},
	{Name: "LocksAndWatches", Keys: 2, Weights: map[action]int{lock: 1, watch: 10, get: 10, put: 1},
		GiveUpPercent: 50, GiveUpWithin: 500 * time.Millisecond, ValueBytes: 3 << 10},
}

// Random returns a random request mix in which one kind of request dominates.
func Random(rng *rand.Rand) Mix {
	m := Mix{
		Name: "Random", Keys: 1 << rng.IntN(4), Weights: map[action]int{putAll: 1}, AtSequencer: rng.IntN(2) == 0, OneMember: rng.IntN(4) == 0,
		GiveUpPercent: 40 * rng.IntN(3), GiveUpWithin: 10 * time.Millisecond << rng.IntN(7), ValueBytes: 3 << 10 * (rng.IntN(4) / 3),
	}
	for _, weight := range []int{100, 20, 4} {
		m.Weights[actions[rng.IntN(len(actions))]] += weight
	}
	m.Spread = !m.OneMember && rng.IntN(2) == 0
	return m
}

// deck returns a slice in which each action occurs as many times as its weight, so that a uniform
// draw from the slice follows the weights.
func (m Mix) deck() (deck []action) {
	for _, a := range actions {
		for range m.Weights[a] {
			deck = append(deck, a)
		}
	}
	return deck
}
