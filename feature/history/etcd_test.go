package history

import (
	"context"
	"iter"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func TestReadContinuesInAnotherHistoryAfterCompaction(t *testing.T) {
	// reader returns the keys that are the letters of a text. A dot stands for a compaction.
	reader := func(letters string) KeyReader {
		return func(context.Context, []byte, []byte, int64) iter.Seq2[*mvccpb.KeyValue, error] {
			return func(yield func(*mvccpb.KeyValue, error) bool) {
				for _, letter := range []byte(letters) {
					if letter == '.' {
						yield(nil, rpctypes.ErrGRPCCompacted)
					} else if !yield(&mvccpb.KeyValue{Key: []byte{letter}}, nil) {
						return
					}
				}
			}
		}
	}
	for _, test := range []struct{ first, second, want string }{{"ab", "xy", "ab"}, {"ab.", "abcd", "abcd"}, {".", "a", "a"}, {"ab.", "a.", "ab."}} {
		got := ""
		for kv, err := range readFirst(t.Context(), []KeyReader{reader(test.first), reader(test.second)}, nil, nil, 1) {
			got += string(kv.GetKey())
			if err != nil {
				got += "."
			}
		}
		require.Equal(t, test.want, got)
	}
}
