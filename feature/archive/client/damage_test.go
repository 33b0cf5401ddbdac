package client

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
)

func TestTimeIsNotListedAsRestorableIfItsBackupFileIsCorrupt(t *testing.T) {
	mark := func(f *files, dir, name string, growth int64) {
		require.NoError(t, f.List(t.Context(), dir+name, func(file store.File) error {
			name = archive.DamageMarker{Found: at(300), File: name, Size: file.Size + growth}.Name()
			return nil
		}))
		require.True(t, strings.HasPrefix(name, archive.DamageDir))
		f.put(dir+name, nil)
	}
	host, tenant := line.Prefix(), "kvd-tenants/a-0000000000000001/"+line.Prefix()
	base, log := archive.Base{Revision: 1, Time: at(0)}.Name(), archive.Log{From: 2, To: 3, Time: at(300)}.Name()
	for name, c := range map[string]struct {
		harm func(*files)
		// want holds the restorable time ranges, separated by "|": of the host cluster, of tenant
		// a, and of the whole cluster with all tenants.
		want string
	}{
		"host's base":    {func(f *files) { mark(f, host, base, 0) }, "| 0-300|"},
		"tenant's log":   {func(f *files) { mark(f, tenant, log, 0) }, " 0-300| 0-0| 0-0"},
		"truncated base": {func(f *files) { f.put(tenant+base, nil) }, " 0-300||"},
		"replaced file":  {func(f *files) { mark(f, tenant, log, 1) }, " 0-300| 0-300| 0-200 220-300"},
		"state file": {func(f *files) {
			for second, content := range map[int]string{310: "x", 320: strings.Repeat("x", 99)} {
				f.put(tenant+archive.Log{From: 4, To: 3, Time: at(second)}.Name(), []byte(content))
			}
		}, " 0-300| 0-300| 0-200 220-300"},
	} {
		f := newFiles(t)
		c.harm(f)
		b, err := f.open(0)
		require.NoError(t, err)
		o, err := b.Overview(t.Context())
		require.NoError(t, err)
		var got []string
		for _, periods := range [][]Period{o.Parts[0].Periods, o.Parts[1].Periods, o.Complete} {
			text := ""
			for _, p := range periods {
				text += fmt.Sprint(" ", p.From.Sub(at(0)).Seconds(), "-", p.To.Sub(at(0)).Round(time.Second).Seconds())
			}
			got = append(got, text)
		}
		require.Equal(t, c.want, strings.Join(got, "|"), name)
		require.Equal(t, name != "replaced file", len(o.Parts[0].Corrupt)+len(o.Parts[1].Corrupt) == 1, name)
	}
}
