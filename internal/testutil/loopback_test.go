package testutil

import (
	"net"
	"testing"
)

// A reserved port can be bound repeatedly, and is never handed out twice.
func TestReservedPortsAreDistinctAndCanBeBoundRepeatedly(t *testing.T) {
	seen := map[string]bool{}
	for range 50 {
		a := LoopbackAddress(t)
		if seen[a] {
			t.Fatalf("%s was given twice", a)
		}
		seen[a] = true
		for range 2 {
			l, err := net.Listen("tcp", a)
			if err != nil {
				t.Fatal(err)
			}
			l.Close()
		}
	}
}
