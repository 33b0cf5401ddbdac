package usage

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/logging"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestSlowRequestListSurvivesRestart(t *testing.T) {
	path := filepath.Join(t.TempDir(), "requests")
	open := func() *slowFile {
		return &slowFile{path: path, list: logging.NewSlowestList[*kvdpb.SlowRequest](slowKept, slowSpan), onError: func(err error) { require.NoError(t, err) }}
	}
	now := time.Now()
	before := open()
	require.NoError(t, before.read(now), "there is no file yet")
	for i, took := range []time.Duration{2 * time.Second, 3 * time.Second} {
		before.list.Add(logging.SlowestEntry[*kvdpb.SlowRequest]{At: now.Add(time.Duration(i-10) * time.Second), Took: took,
			What: &kvdpb.SlowRequest{Method: "Put", Key: []byte{byte(i)}, Seconds: took.Seconds()}})
	}
	require.NoError(t, before.write(now))
	written, err := os.ReadFile(path)
	require.NoError(t, err)

	after := open()
	require.NoError(t, after.read(now.Add(time.Second)))
	all := after.list.Entries(now.Add(time.Second))
	require.Len(t, all, 2)
	require.Equal(t, []byte{1}, all[0].What.Key, "the slowest comes first")
	require.WithinDuration(t, now.Add(-9*time.Second), all[0].At, 2*time.Second)

	late := open()
	require.NoError(t, late.read(now.Add(time.Hour)))
	require.Empty(t, late.list.Entries(now.Add(time.Hour)), "it is about the last minutes")

	require.NoError(t, os.WriteFile(path, written[:len(written)-3], 0o600))
	damaged := open()
	require.NoError(t, damaged.read(now))
	require.Empty(t, damaged.list.Entries(now))
}
