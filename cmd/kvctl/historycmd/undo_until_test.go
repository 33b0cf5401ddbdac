package historycmd

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// singlePages is a pager that returns one key per page.
type singlePages struct{ all, rest []*kvdpb.HistoryKey }

func (p *singlePages) Page(first bool) (page []*kvdpb.HistoryKey, _ error) {
	if first {
		p.rest = p.all
	}
	n := min(len(p.rest), 1)
	page, p.rest = p.rest[:n], p.rest[n:]
	return page, nil
}

func TestUndoFromBackupDoesNotRevertKeysChangedAfterItsEndTime(t *testing.T) {
	// state builds a key space from two-character strings such as "a1": a one-letter key followed
	// by its revision.
	state := func(pairs ...string) cursor {
		p := &singlePages{}
		for _, pair := range pairs {
			p.all = append(p.all, &kvdpb.HistoryKey{Key: []byte(pair[:1]), Value: []byte(pair), ModRevision: int64(pair[1])})
		}
		return cursor{pager: p}
	}
	k := &keptSince{states: [3]cursor{
		state("a1", "b1", "c1", "d1", "g1"), state("a2", "b1", "c2", "e2", "g1"), state("a2", "b3", "c3", "e2", "f3"),
	}}
	for range 2 {
		page, err := k.Page(true)
		require.NoError(t, err)
		var values []string
		for _, key := range page {
			values = append(values, string(key.Value))
		}
		require.Equal(t, []string{"a1", "b3", "c3", "d1", "f3"}, values)
		require.Equal(t, 1, k.kept)
		page, err = k.Page(false)
		require.NoError(t, err)
		require.Empty(t, page)
	}
}
