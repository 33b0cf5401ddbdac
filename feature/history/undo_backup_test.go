package history

import (
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// pages is a fake client stream that sends pages of keys.
type pages struct {
	grpc.BidiStreamingServer[kvdpb.UndoFromBackupRequest, kvdpb.UndoFromBackupResponse]
	all  [][]string
	next int
}

func (p *pages) Send(m *kvdpb.UndoFromBackupResponse) error {
	if m.GetWanted().GetFirst() {
		p.next = 0
	}
	return nil
}

func (p *pages) Recv() (*kvdpb.UndoFromBackupRequest, error) {
	if p.next == len(p.all) {
		return nil, io.EOF
	}
	m := &kvdpb.UndoFromBackupRequest{}
	for _, key := range p.all[p.next] {
		m.Keys = append(m.Keys, &kvdpb.HistoryKey{Key: []byte(key), Value: []byte("v")})
	}
	p.next++
	return m, nil
}

// The backup's keys are read page by page, and can be read repeatedly. Keys that are out of order
// are rejected.
func TestUndoReadsBackupKeysInPagesAndRejectsInvalidPages(t *testing.T) {
	for name, test := range map[string]struct {
		all  [][]string
		want int
		bad  bool
	}{
		"whole":          {[][]string{{"a/1", "a/2"}, {"a/3"}, {}}, 3, false},
		"none":           {[][]string{{}}, 0, false},
		"without an end": {[][]string{{"a/1"}}, 1, true},
		"out of order":   {[][]string{{"a/2"}, {"a/1"}, {}}, 1, true},
		"twice":          {[][]string{{"a/2", "a/2"}, {}}, 1, true},
		"no key":         {[][]string{{""}, {}}, 0, true},
	} {
		c := &backupCall{stream: &pages{all: test.all}}
		for range 2 {
			got := 0
			var failed error
			for kv, err := range Pages(c.page) {
				failed = err
				if err == nil {
					require.Equal(t, "v", string(kv.Value))
					got++
				}
			}
			require.Equal(t, test.want, got, name)
			if test.bad {
				require.Equal(t, codes.InvalidArgument, status.Code(failed), name)
			} else {
				require.NoError(t, failed, name)
			}
		}
	}
}
