package client

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

func TestComparisonErrorNamesFirstDifferingKey(t *testing.T) {
	kv := func(key string, version int64) *mvccpb.KeyValue {
		return &mvccpb.KeyValue{Key: []byte(key), Version: version, ModRevision: 7, Value: []byte("v")}
	}
	a, b, c := kv("a", 1), kv("b", 1), kv("c", 1)
	for _, one := range []struct {
		source, standby []*mvccpb.KeyValue
		text            string
	}{
		{source: nil, standby: nil},
		{source: []*mvccpb.KeyValue{a, b}, standby: []*mvccpb.KeyValue{kv("a", 1), kv("b", 1)}},
		{[]*mvccpb.KeyValue{a, b}, []*mvccpb.KeyValue{b}, `key "a" differs: the source has version 1 of revision 7 with 1 bytes, the standby has nothing`},
		{[]*mvccpb.KeyValue{a}, nil, `key "a" differs: the source has version 1 of revision 7 with 1 bytes, the standby has nothing`},
		{[]*mvccpb.KeyValue{a, c}, []*mvccpb.KeyValue{a, b, c},
			`key "b" differs: the source has nothing, the standby has version 1 of revision 7 with 1 bytes`},
		{nil, []*mvccpb.KeyValue{a}, `key "a" differs: the source has nothing, the standby has version 1 of revision 7 with 1 bytes`},
		{[]*mvccpb.KeyValue{a, b}, []*mvccpb.KeyValue{a, kv("b", 2)},
			`key "b" differs: the source has version 1 of revision 7 with 1 bytes, the standby has version 2 of revision 7 with 1 bytes`},
	} {
		err := firstDifference(one.source, one.standby)
		if one.text == "" {
			require.NoError(t, err)
			continue
		}
		require.EqualError(t, err, one.text)
	}
}

func TestProgressEstimatesRemainingCopyTime(t *testing.T) {
	require.Equal(t, 30*time.Second, Progress{Phase: Copying, Done: 25, Total: 100, Elapsed: 10 * time.Second}.Left())
	require.Zero(t, Progress{Phase: Copying, Total: 100, Elapsed: time.Second}.Left())
	require.Zero(t, Progress{Phase: Copying, Done: 100, Total: 100, Elapsed: time.Second}.Left())
	require.Zero(t, Progress{Phase: Following, Done: 1, Total: 2, Elapsed: time.Second}.Left(), "it never ends")
}
