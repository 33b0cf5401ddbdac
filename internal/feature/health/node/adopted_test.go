package node

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestStatusNamesTheMembersThatKeepEtcdsFiles(t *testing.T) {
	dir := t.TempDir()
	warnings := func() []*kvdpb.Problem {
		return keptEtcdFiles([]*kvdpb.MemberStatus{{Name: "down"}, {Name: "m2", Report: &kvdpb.MemberReport{KeptEtcdDir: keptEtcdDir(dir)}}})
	}
	require.Empty(t, warnings())
	require.NoError(t, os.Mkdir(filepath.Join(dir, "etcd-member"), 0o700))
	require.Len(t, warnings(), 1)
	require.Contains(t, warnings()[0].What, "on m2 ("+dir+")")
}
