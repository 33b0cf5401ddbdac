package main

import "testing"

func TestCapacitySearchConvergesDespiteSporadicFailures(t *testing.T) {
	for _, truth := range []int{1, 700, 4000, 9100, 50_000, 1_000_000} {
		c := newCapacity(4000, 60_000)
		tries := 0
		for ; !c.known(); tries++ {
			if tries > 50 {
				t.Fatalf("%d: no end after %+v", truth, c)
			}
			// Every sixth run fails regardless of the load, as on a noisy machine.
			c.tried(c.next <= truth && tries%6 != 0)
		}
		want := min(truth, 60_000)
		if c.carried > want || float64(want) > closeEnough*float64(c.carried) {
			t.Errorf("%d: found %d after %d tries", truth, c.carried, tries)
		}
	}
}
