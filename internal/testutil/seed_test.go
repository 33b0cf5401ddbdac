package testutil

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

type logRecorder struct {
	testing.TB
	line string
}

func (r *logRecorder) Logf(format string, args ...any) { r.line = fmt.Sprintf(format, args...) }

func TestLoggedSeedRepeatsTheRun(t *testing.T) {
	t.Setenv("KVD_SEED", "")
	log := &logRecorder{TB: t}
	first := SharedRand(NewSeed(log)).Perm(100)
	require.NotEqual(t, first, SharedRand(NewSeed(t)).Perm(100))

	_, logged, _ := strings.Cut(log.line, "KVD_SEED=")
	t.Setenv("KVD_SEED", logged)
	require.Equal(t, first, SharedRand(NewSeed(t)).Perm(100))
}
