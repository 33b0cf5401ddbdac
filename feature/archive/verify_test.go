package archive

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/archive/storetest"
)

func TestVerifyNamesEveryBadFile(t *testing.T) {
	rng := rand.New(rand.NewPCG(4, 1))
	m, line, s := newModel(), Timeline{Cluster: cluster}, &storetest.Memory{}
	for range 70 {
		m.write(rng)
	}
	for from := int64(11); from < 70; from += 10 {
		m.log(t, s, line, from, from+9, 1)
	}
	for _, revision := range []int64{10, 35, 50} {
		m.base(t, s, line, 1, revision)
	}
	c := only(t, s)
	bad := []string{c.Logs[0].Name(), c.Logs[2].Name(), c.Bases[1].Name(), c.Logs[5].Name()}
	for _, name := range bad {
		require.NoError(t, s.Put(t.Context(), line.Prefix()+name, strings.NewReader("x"), 1))
	}
	_, err := Verify(t.Context(), Place{Store: s}, c, t.TempDir())
	require.ErrorIs(t, err, ErrCorrupt)
	for _, name := range bad {
		require.ErrorContains(t, err, name)
	}
	require.Len(t, strings.Split(err.Error(), "\n"), len(bad))
}
