package testutil

import (
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"
)

const seedVariable = "KVD_SEED"

// NewSeed logs and returns the value of KVD_SEED, or a random seed if that is not set. Call it once
// per test, because the variable can repeat only one seed.
//
// To repeat a run, set KVD_SEED to the logged value. A seed repeats the test's random choices, but
// not the order in which goroutines run. Tests with a fixed seed, and property tests that draw all
// values from rapid, do not need NewSeed.
func NewSeed(t testing.TB) uint64 {
	t.Helper()
	seed := rand.Uint64()
	if text := os.Getenv(seedVariable); text != "" {
		var err error
		if seed, err = strconv.ParseUint(text, 10, 64); err != nil {
			t.Fatalf("%s must be an unsigned integer: %v", seedVariable, err)
		}
	}
	t.Logf("to repeat this test's random choices, set %s=%d", seedVariable, seed)
	return seed
}

// SharedRand returns a generator that is safe for concurrent use.
func SharedRand(seed uint64) *rand.Rand {
	return rand.New(&lockedSource{source: rand.NewPCG(seed, 0)})
}

type lockedSource struct {
	mu     sync.Mutex
	source rand.Source
}

func (s *lockedSource) Uint64() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.source.Uint64()
}
