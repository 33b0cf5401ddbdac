package backupcmd

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/backup/etcdfile"
)

// database returns a snapshot without its checksum.
func database(t *testing.T, revision, member uint64) []byte {
	w, err := etcdfile.Create(filepath.Join(t.TempDir(), "db"))
	require.NoError(t, err)
	defer w.Close()
	require.NoError(t, w.Finish(&etcdfile.Contents{ConsistentIndex: revision, Members: []etcdfile.Member{{ID: member}}}))
	var content bytes.Buffer
	require.NoError(t, w.WriteTo(t.Context(), &content))
	return content.Bytes()
}

// fixture describes a file in a directory of snapshots.
type fixture struct {
	origin
	revision uint64
	hoursAgo time.Duration
	// released selects a name without IDs.
	released, partial, truncated bool
}

func (x fixture) write(t *testing.T, directory string) savedFile {
	content := database(t, x.revision, x.cluster)
	sum := sha256.Sum256(content)
	f := savedFile{origin: x.origin, saved: time.Now().Add(-x.hoursAgo * time.Hour), mark: hex.EncodeToString(sum[:markBytes]), partial: x.partial}
	name := f.name()
	if x.released {
		name = strings.TrimSuffix("snapshot-"+f.saved.UTC().Format(timeLayout)+"-"+f.mark+"-"+f.tenant, "-") + ".db"
	}
	if !x.truncated {
		content = append(content, sum[:]...)
	}
	f.path = filepath.Join(directory, name)
	require.NoError(t, os.WriteFile(f.path, content, 0o600))
	return f
}

var (
	host      = origin{cluster: 1, incarnation: 1}
	restarted = origin{cluster: 1, incarnation: 2}
	neighbor  = origin{cluster: 2, incarnation: 3}
	teamA     = origin{cluster: 3, incarnation: 4, tenant: "team-a"}
)

func TestRotationGoesByOriginAndRevision(t *testing.T) {
	directory := t.TempDir()
	var want []string
	for _, kept := range []fixture{
		{origin: host, revision: 9, hoursAgo: 1},
		{origin: host, revision: 11, hoursAgo: 2},
		{origin: host, revision: 1, hoursAgo: 3, released: true},
		{origin: host, revision: 2, hoursAgo: 4, partial: true},
		{origin: host, revision: 3, hoursAgo: 5, truncated: true},
		{origin: restarted, revision: 1, hoursAgo: 6},
		{origin: neighbor, revision: 1, hoursAgo: 7},
		{origin: teamA, revision: 1, hoursAgo: 8},
	} {
		want = append(want, kept.write(t, directory).path)
	}
	fixture{origin: host, revision: 9, hoursAgo: -9000}.write(t, directory)
	fixture{origin: host, revision: 8}.write(t, directory)
	latest := fixture{origin: host, revision: 10, hoursAgo: 9000}.write(t, directory)

	files, err := savedIn(directory)
	require.NoError(t, err)
	require.NoError(t, rotate(t.Context(), files, latest, 2, io.Discard))
	left, err := filepath.Glob(filepath.Join(directory, "*"))
	require.NoError(t, err)
	require.ElementsMatch(t, append(want, latest.path), left)
}

func TestRestoreChoosesByOriginAndRevision(t *testing.T) {
	for name, tc := range map[string]struct {
		other fixture
		fails string
	}{
		"older":                     {other: fixture{origin: host, revision: 4, hoursAgo: 3}},
		"older, same revision":      {other: fixture{origin: host, revision: 5, hoursAgo: 3}},
		"from the future":           {other: fixture{origin: host, revision: 5, hoursAgo: -9000}},
		"tenant":                    {other: fixture{origin: teamA, revision: 9}},
		"released tenant":           {other: fixture{origin: teamA, revision: 9, released: true}},
		"released":                  {other: fixture{origin: host, revision: 4, hoursAgo: 3, released: true}},
		"older and truncated":       {other: fixture{origin: host, revision: 4, hoursAgo: 3, truncated: true}},
		"released, another cluster": {fixture{origin: neighbor, revision: 4, hoursAgo: 3, released: true}, "another cluster"},
		"another cluster":           {fixture{origin: neighbor, revision: 4, hoursAgo: 3}, "another cluster"},
		"restarted empty":           {fixture{origin: restarted, revision: 9}, "another cluster"},
		"revision went back":        {fixture{origin: host, revision: 4}, "lower revision"},
		"newer and partial":         {fixture{origin: host, revision: 9, partial: true}, "incomplete"},
		"newer and truncated":       {fixture{origin: host, revision: 9, truncated: true}, "unreadable"},
	} {
		t.Run(name, func(t *testing.T) {
			directory := t.TempDir()
			want, other := fixture{origin: host, revision: 5, hoursAgo: 2}.write(t, directory), tc.other.write(t, directory)
			got, err := newestIn(t.Context(), directory)
			if tc.fails == "" {
				require.NoError(t, err)
				require.Equal(t, want.path, got)
				return
			}
			require.ErrorContains(t, err, tc.fails)
			require.ErrorContains(t, err, other.path)
		})
	}
	directory := t.TempDir()
	fixture{origin: teamA, revision: 1}.write(t, directory)
	_, err := newestIn(t.Context(), directory)
	require.ErrorContains(t, err, "no saved snapshot of a host cluster")
}

func TestRestoreFollowsLinksToSnapshots(t *testing.T) {
	directory := t.TempDir()
	fixture{origin: host, revision: 4, hoursAgo: 2}.write(t, directory)
	moved := fixture{origin: host, revision: 5, hoursAgo: 1}.write(t, t.TempDir())
	link := filepath.Join(directory, filepath.Base(moved.path))
	require.NoError(t, os.Symlink(moved.path, link))
	got, err := newestIn(t.Context(), directory)
	require.NoError(t, err)
	require.Equal(t, link, got)
}
