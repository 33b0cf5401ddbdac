package chaos

import (
	"runtime"
	"runtime/pprof"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var retained []byte

func TestHeapProfileNamesTheAllocatingFunction(t *testing.T) {
	const size = 32 << 20
	retained = make([]byte, size)
	defer func() { retained = nil }()
	runtime.GC()
	var text strings.Builder
	require.NoError(t, pprof.Lookup("heap").WriteTo(&text, 1))
	require.InEpsilon(t, size, parseHeapProfile(text.String())["github.com/kvd-io/kvd/tests/chaos."+t.Name()], 0.01)
}
