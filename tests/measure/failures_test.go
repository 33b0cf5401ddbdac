package main

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOutageIsTheLongestTimeWithoutASuccess(t *testing.T) {
	began := time.Now()
	at := func(s int) time.Time { return began.Add(time.Duration(s) * time.Second) }
	s := &series{kind: "put", successes: []time.Time{at(-9), at(1), at(4), at(5)}}
	require.Equal(t, 3*time.Second, s.outage(began, at(6)))
	require.Equal(t, never, s.outage(began, at(9)))

	s.kind, s.expiries = "expiry", []*deletion{{at(-20), at(-9)}, {at(3), at(4)}, {due: at(8)}}
	require.Equal(t, time.Second, s.outage(began, at(6)))
	s.expiries = append(s.expiries, &deletion{due: at(2)})
	require.Equal(t, 4*time.Second, s.outage(began, at(6)), "a key that is never deleted")
}

// uniform returns results in which every kind of request has the same outages.
func uniform(lostLeases int, runs ...time.Duration) *outages {
	o := &outages{runs: map[string][]time.Duration{}, lostLeases: lostLeases}
	for _, kind := range requestKinds {
		o.runs[kind] = runs
	}
	return o
}

func TestEachFailureGoalCanBeMissed(t *testing.T) {
	const s = time.Second
	require.NoError(t, checkOutages([]cell{{kvd: uniform(0, s, s, 4*s), etcd: uniform(3, s, s, s)}, {kvd: uniform(0, s), etcd: uniform(0, never)}}))
	for _, c := range []cell{{kvd: uniform(0, s, s, 6*s)}, {kvd: uniform(0, never)}, {kvd: uniform(1, s)}, {kvd: uniform(0, 2*s), etcd: uniform(0, s)}} {
		require.Error(t, checkOutages([]cell{c}))
	}
}

func TestFailureTableFitsIntoTheManual(t *testing.T) {
	page, err := os.ReadFile("../../docs/evaluate.md")
	require.NoError(t, err)
	table := failureTable([]cell{{3, allFailures[1], targetLeader, uniform(0, time.Second), uniform(2, never)}}, 1)
	written, err := replaceFailureTable(string(page), table)
	require.NoError(t, err)
	require.Contains(t, written, "| Machine dies | leader | 3 | 1.0 s | no recovery | 1.0 s | no recovery | 0 | 2 |\n"+tableEnd)
	_, err = replaceFailureTable("# Safety\n", table)
	require.Error(t, err)
}
