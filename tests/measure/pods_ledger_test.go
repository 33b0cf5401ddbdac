package main

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

func TestPodLedgerDetectsMissedRepeatedAndWrongEventsAndShortLists(t *testing.T) {
	verify := func(value string, listed int64, revisions ...int64) error {
		l := podLedger{lists: [][2]int64{{3, listed}}}
		l.expect(2, []byte{2}, []byte("v"))
		l.expect(3, []byte{3}, []byte("v"))
		for _, r := range revisions {
			l.observe(&mvccpb.KeyValue{Key: []byte{byte(r)}, Value: []byte(value), ModRevision: r, Version: 1})
		}
		return l.verify()
	}
	require.NoError(t, verify("v", 2, 2, 3, 4))
	require.ErrorContains(t, verify("v", 2, 2, 4), "missed revision 3")
	require.ErrorContains(t, verify("v", 2, 2, 3, 3), "revision 3 after 3")
	require.ErrorContains(t, verify("other", 2, 2, 3), "missed revision 2")
	require.ErrorContains(t, verify("v", 1, 2, 3), "has 1 keys")
}
