package datadir

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/version"
)

func TestMemberIdentityIsWrittenOnceAndSurvivesReopen(t *testing.T) {
	path := filepath.Join(t.TempDir(), "a.kvd")
	d, err := Open(path)
	require.NoError(t, err)
	require.Nil(t, d.Identity())
	require.NoError(t, d.WriteIdentity(Identity{ClusterID: 0xcdf818194e3a8c32, MemberID: 0x8e9e05c52164694d, Name: "a"}))
	require.Error(t, d.WriteIdentity(Identity{ClusterID: 1, MemberID: 2}), "a stamp is written once")
	require.NoError(t, d.Close())

	d, err = Open(path)
	require.NoError(t, err)
	require.Equal(t, &Identity{Format: Format, ClusterID: 0xcdf818194e3a8c32, MemberID: 0x8e9e05c52164694d, Name: "a"}, d.Identity())
	require.NoError(t, d.Close())
}

// Recording a compatibility level raises the directory's format to 2. The first kvd release, which
// accepts only format 1, then refuses to open the directory.
func TestCompatibilityLevelIsPersistedAndNeverDecreases(t *testing.T) {
	path := t.TempDir()
	d, err := Open(path)
	require.NoError(t, err)
	require.Error(t, d.Raise(version.Level1), "nobody owns the directory yet")
	require.NoError(t, d.WriteIdentity(Identity{ClusterID: 1, MemberID: 2, Name: "a"}))
	format := func() (f float64, marked bool) {
		t.Helper()
		text, err := os.ReadFile(filepath.Join(path, identityName))
		require.NoError(t, err)
		fields := map[string]any{}
		require.NoError(t, json.Unmarshal(text, &fields))
		_, marked = fields["level"]
		return fields["format"].(float64), marked
	}
	require.NoError(t, d.Raise(version.Level0))
	f, marked := format()
	require.EqualValues(t, 1, f)
	require.False(t, marked)
	require.NoError(t, d.Raise(version.Level1))
	f, marked = format()
	require.EqualValues(t, 2, f)
	require.True(t, marked)
	require.NoError(t, d.Raise(version.Level0))
	require.Equal(t, version.Level1, d.Level(), "it never falls")
	require.NoError(t, d.Close())

	d, err = Open(path)
	require.NoError(t, err)
	require.Equal(t, version.Level1, d.Level())
	require.Equal(t, "a", d.Identity().Name, "the rest of the stamp stays")
	require.NoError(t, d.Close())
}

func TestOpenRejectsDataDirectoryThatIsInUse(t *testing.T) {
	path := t.TempDir()
	d, err := Open(path)
	require.NoError(t, err)
	_, err = Open(path)
	require.ErrorContains(t, err, "in use by another process")
	require.NoError(t, d.Close())
	d, err = Open(path)
	require.NoError(t, err, "the lock goes with its holder")
	require.NoError(t, d.Close())
}

func TestOpenRejectsForeignNewerOrCorruptDataDirectories(t *testing.T) {
	for _, c := range []struct {
		name, file, content, want string
	}{
		{"etcd", "member/snap/db", "", "contains an etcd member"},
		{"etcd without a snapshot", "member/wal/0.tmp", "", "contains an etcd member"},
		{"PostgreSQL", "PG_VERSION", "17", `it contains "PG_VERSION", which looks like the data of PostgreSQL`},
		{"something like Pebble", "MANIFEST-000001", "", "looks like the data of an LSM store"},
		{"a file of bbolt", "app.db", "", "looks like the data of a database"},
		{"no stamp", "raft/log/1.log", "", "but the file kvd.json that identifies the member is missing"},
		{"somebody's backups", "backup/monday", "", `contains member data ("backup")`},
		{"newer", "kvd.json", `{"format":2,"cluster_id":"01","member_id":"02"}`, "written by a newer kvd"},
		{"of a level to come", "kvd.json", fmt.Sprintf(`{"format":2,"cluster_id":"01","member_id":"02","level":%d}`, version.Newest+1),
			"start the version that last ran here"},
		{"broken stamp", "kvd.json", `{"format":`, "cannot be read"},
		{"bad id", "kvd.json", `{"format":1,"cluster_id":"xyz","member_id":"02"}`, "not a hexadecimal ID"},
		{"empty stamp", "kvd.json", `{}`, "is not valid"},
	} {
		t.Run(c.name, func(t *testing.T) {
			path := t.TempDir()
			file := filepath.Join(path, c.file)
			require.NoError(t, os.MkdirAll(filepath.Dir(file), 0o700))
			require.NoError(t, os.WriteFile(file, []byte(c.content), 0o600))
			_, err := Open(path)
			require.ErrorContains(t, err, c.want)
			kept, err := os.ReadFile(file)
			require.NoError(t, err)
			require.Equal(t, c.content, string(kept))
		})
	}
}

func TestOpenAcceptsAndKeepsUnrelatedFilesInDataDirectory(t *testing.T) {
	path := t.TempDir()
	files := []string{".keep", ".profile", "README", "kvd.log", "kvd-2026.log.gz", "lost+found/x", "certs/peer.pem"}
	for _, f := range files {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(path, f)), 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(path, f), []byte(f), 0o600))
	}
	d, err := Open(path)
	require.NoError(t, err)
	require.Equal(t, []string{".keep", ".profile", "README", "certs", "kvd-2026.log.gz", "kvd.log", "lost+found"}, d.Others())
	require.NoError(t, d.WriteIdentity(Identity{ClusterID: 1, MemberID: 2}))
	require.NoError(t, d.Close())
	d, err = Open(path)
	require.NoError(t, err)
	require.Empty(t, d.Others(), "once is enough")
	require.NoError(t, d.Close())
	require.NoError(t, os.MkdirAll(filepath.Join(path, "member", "wal"), 0o700))
	_, err = Open(path)
	require.ErrorContains(t, err, "both a kvd member and an etcd member")
	for _, f := range files {
		text, err := os.ReadFile(filepath.Join(path, f))
		require.NoError(t, err)
		require.Equal(t, f, string(text))
	}
}

// A new restore removes only the data of the interrupted restore. Unrelated files that were added
// to the directory since then are kept.
func TestRetriedRestoreKeepsUnrelatedFiles(t *testing.T) {
	path := t.TempDir()
	d, err := BeginRestore(path)
	require.NoError(t, err)
	require.NoError(t, os.MkdirAll(d.Join("shards", "2-1"), 0o700))
	require.NoError(t, os.WriteFile(d.Join("notes.txt"), nil, 0o600))
	require.NoError(t, d.Close())
	d, err = BeginRestore(path)
	require.NoError(t, err)
	require.NoFileExists(t, d.Join("shards"))
	require.FileExists(t, d.Join("notes.txt"))
	require.NoError(t, d.Close())
}

func TestOpenAcceptsLeftoversOfCrashedFirstStart(t *testing.T) {
	path := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(path, identityName+".tmp"), []byte("{"), 0o600))
	require.NoError(t, os.MkdirAll(filepath.Join(path, certificatesName, "peer"), 0o700), "as --auto-tls leaves it")
	d, err := Open(path)
	require.NoError(t, err)
	require.NoError(t, d.WriteIdentity(Identity{ClusterID: 1, MemberID: 2}))
	require.NoError(t, d.Close())
}

func TestNewIncarnationReturnsDistinctNonZeroIDs(t *testing.T) {
	a, err := NewIncarnation()
	require.NoError(t, err)
	b, err := NewIncarnation()
	require.NoError(t, err)
	require.NotZero(t, a)
	require.NotEqual(t, a, b)
}
