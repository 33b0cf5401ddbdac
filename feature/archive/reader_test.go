package archive

import (
	"bytes"
	"errors"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// sample returns a log file that contains every kind of record.
func sample(t testing.TB) []byte {
	t.Helper()
	w, err := NewWriter(&kvdpb.ArchiveHead{ClusterId: cluster, From: 5, Run: 3}, nil)
	require.NoError(t, err)
	for rev := int64(5); rev < 9; rev++ {
		require.NoError(t, w.Change(&kvdpb.ArchiveChange{
			Revision: rev, Key: []byte("k"), Value: bytes.Repeat([]byte("v"), blockBytes/2), CreateRevision: 4, Version: rev,
		}))
	}
	require.NoError(t, w.Change(&kvdpb.ArchiveChange{Revision: 9, Key: []byte("k"), Deleted: true}))
	require.NoError(t, w.PointInTime(&kvdpb.ArchiveMoment{Revision: 9, AtMs: 1000}))
	require.NoError(t, w.State(&kvdpb.ArchiveLeases{All: true}, &kvdpb.ArchiveAuth{Enabled: true}, []*kvdpb.ArchiveHash{{Revision: 5, Sum: 1}}))
	content, err := w.Finish(10)
	require.NoError(t, err)
	return content
}

func readAll(b []byte) (blocks []*kvdpb.ArchiveBlock, end *kvdpb.ArchiveEnd, err error) {
	r, err := NewReader(bytes.NewReader(b), "a file", nil)
	for err == nil {
		var f *kvdpb.ArchiveFrame
		if f, err = r.Next(); f.GetBlock() != nil {
			blocks = append(blocks, f.GetBlock())
		}
		if f.GetEnd() != nil {
			end = f.GetEnd()
		}
	}
	if errors.Is(err, io.EOF) {
		return blocks, end, nil
	}
	return nil, nil, err
}

func TestLogFileWriteAndReadRoundTrip(t *testing.T) {
	blocks, end, err := readAll(sample(t))
	require.NoError(t, err)
	require.EqualValues(t, 10, end.To)
	require.EqualValues(t, 5, end.Changes)
	require.Greater(t, len(blocks), 2, "large files have several blocks")
	all := &kvdpb.ArchiveBlock{}
	for _, b := range blocks {
		proto.Merge(all, b)
	}
	require.Len(t, all.Changes, 5)
	require.True(t, all.Changes[4].Deleted)
	require.True(t, all.Leases.All && all.Auth.Enabled)
	require.Len(t, all.Hashes, 1)
	require.Len(t, all.Moments, 1)
}

func TestLargeLogFilesKeepTheOrderOfTheirBlocks(t *testing.T) {
	const changes = 50
	value := bytes.Repeat([]byte("v"), blockBytes/4)
	write := func() ([]byte, error) {
		w, err := NewWriter(&kvdpb.ArchiveHead{From: 1}, nil)
		for rev := int64(1); rev <= changes && err == nil; rev++ {
			err = w.Change(&kvdpb.ArchiveChange{Revision: rev, Key: []byte("k"), Value: value, CreateRevision: 1, Version: rev})
			if rev == changes/2 && err == nil {
				err = w.Observed(&kvdpb.ArchiveObserved{Revision: rev}, nil, nil)
			}
		}
		if err != nil {
			return nil, err
		}
		return w.Finish(changes)
	}
	files := make([][]byte, 2*cap(compressing))
	var writers errgroup.Group
	for i := range files {
		writers.Go(func() (err error) { files[i], err = write(); return err })
	}
	require.NoError(t, writers.Wait())
	for _, file := range files {
		blocks, _, err := readAll(file) // checks the order of the changes
		require.NoError(t, err)
		read := 0
		for _, b := range blocks {
			read += len(b.Changes)
			if b.Observed != nil {
				require.Equal(t, changes/2, read)
			}
		}
		require.Equal(t, changes, read)
	}
}

func TestReaderReportsCorruptFile(t *testing.T) {
	whole := sample(t)
	for cut := 0; cut < len(whole); cut += 1 + len(whole)/50 {
		_, _, err := readAll(whole[:cut])
		require.ErrorIs(t, err, ErrCorrupt, "cut at %d", cut)
		require.ErrorContains(t, err, "a file")
	}
	for at := 0; at < len(whole); at += 1 + len(whole)/50 {
		damaged := bytes.Clone(whole)
		damaged[at] ^= 0x10
		_, _, err := readAll(damaged)
		require.ErrorContains(t, err, "a file", "byte %d", at)
	}
	_, _, err := readAll(append(bytes.Clone(whole), 0))
	require.ErrorIs(t, err, ErrCorrupt)
	later := bytes.Clone(whole)
	copy(later, "kvdlog02")
	_, _, err = readAll(later)
	require.ErrorContains(t, err, "use a newer one")
}

func TestWriterRejectsOutOfOrderRevisions(t *testing.T) {
	w, err := NewWriter(&kvdpb.ArchiveHead{From: 5}, nil)
	require.NoError(t, err)
	require.Error(t, w.Change(&kvdpb.ArchiveChange{Revision: 3, Key: []byte("k")}))
	require.NoError(t, w.Change(&kvdpb.ArchiveChange{Revision: 7, Key: []byte("k"), Deleted: true}))
	_, err = w.Finish(6)
	require.Error(t, err)
}

// FuzzReader checks that the reader either parses or rejects any input, and never panics.
func FuzzReader(f *testing.F) {
	whole := sample(f)
	f.Add(whole)
	f.Add(whole[:len(whole)/2])
	f.Add([]byte(magic))
	f.Fuzz(func(t *testing.T, b []byte) {
		blocks, end, err := readAll(b)
		if err == nil && end == nil {
			t.Fatalf("%d blocks without an end", len(blocks))
		}
	})
}

func TestFileNameRoundTrip(t *testing.T) {
	m := newModel()
	l := Log{From: 12, To: 40, Time: m.at(3), Run: 0xbeef, Size: 5}
	got, ok := parseLog(l.Name(), 5)
	require.True(t, ok, l.Name())
	require.Equal(t, l, got)
	empty := Log{From: 41, To: 40, Time: m.at(3)}
	got, ok = parseLog(empty.Name(), 0)
	require.True(t, ok && got.Empty())
	b := Base{Revision: 40, Time: m.at(9), Run: 1, Sealed: true}
	gotBase, ok := parseBase(b.Name(), 0)
	require.True(t, ok)
	require.Equal(t, b, gotBase)
	line, ok := parseTimeline(Timeline{Cluster: cluster, Number: 3}.Prefix() + b.Name())
	require.True(t, ok)
	require.Equal(t, Timeline{Cluster: cluster, Number: 3}, line)
	for _, bad := range []string{"", "log/x", "log/0000000000000000050-0000000000000000040-20261201T140003.000Z-0000beef.kvdlog",
		"log/9999999999999999999-9999999999999999999-20261201T140003.000Z-0000beef.kvdlog", l.Name() + "x", "../" + l.Name()} {
		_, ok := parseLog(bad, 0)
		require.False(t, ok, bad)
	}
}
