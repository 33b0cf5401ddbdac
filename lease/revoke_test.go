package lease

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

func TestRevokeSkipsLeaseLookupForServerGeneratedID(t *testing.T) {
	generated := generateID()
	for name, c := range map[string]struct {
		id       int64
		nonce    uint64
		repeated bool
		// steps lists the expected first calls.
		steps []string
		err   error
	}{
		"generated":            {id: generated, nonce: uint64(generated), steps: []string{"revoke"}},
		"chosen by the client": {id: 7, nonce: 9, steps: []string{"inspect", "revoke"}},
		"wrong guess":          {id: generated, nonce: 9, steps: []string{"revoke", "inspect", "revoke"}},
		"restored":             {id: generated, repeated: true, steps: []string{"revoke", "inspect", "revoke"}},
		"granted again": {
			id: generated, nonce: 9, repeated: true, steps: []string{"revoke", "inspect"}, err: rpctypes.ErrGRPCTimeoutDueToConnectionLost,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFake(t)
				f.records[c.id] = &kvdpb.LeaseRecord{Id: c.id, Ttl: 60, Nonce: c.nonce}
				f.repeated = map[string]bool{"revoke": c.repeated}
				_, err := f.m.Revoke(t.Context(), c.id)
				require.Equal(t, c.err, err)
				synctest.Wait()
				require.Equal(t, c.steps, f.steps[:len(c.steps)])
				require.Equal(t, c.steps[:1], f.checked, "the first call checks the auth version")
				require.Equal(t, c.err != nil, f.records[c.id] != nil)
			})
		})
	}
}

func TestGrantUsesGeneratedLeaseIDAsNonce(t *testing.T) {
	f := newFake(t)
	l, err := f.m.Grant(t.Context(), 0, 60)
	require.NoError(t, err)
	require.True(t, looksGenerated(l.ID))
	require.Equal(t, uint64(l.ID), f.records[l.ID].Nonce)
	require.Equal(t, []string{"grant"}, f.checked)
}

// After ErrOldAuth, the caller runs the request again. If an earlier attempt may have been applied,
// Grant must therefore report an unknown outcome instead of ErrOldAuth.
func TestGrantReportsUnknownOutcomeIfAuthChangesAfterLostResponse(t *testing.T) {
	f := newFake(t)
	f.lose = func(string) error { return ownership.ErrOldAuth }
	_, err := f.m.Grant(t.Context(), 7, 60)
	require.ErrorIs(t, err, rpctypes.ErrGRPCTimeoutDueToConnectionLost)
	f.fail = f.lose
	_, err = f.m.Grant(t.Context(), 8, 60)
	require.ErrorIs(t, err, ownership.ErrOldAuth)
}

// A worker keeps a lease ID in its pending set until the call that removes the record has returned.
// A new lease with the same ID may be revoked before then, and must be deleted too.
func TestLeaseCanBeRevokedWhileOldLeaseWithSameIDIsBeingDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t)
		f.records[7] = &kvdpb.LeaseRecord{Id: 7, Nonce: 1, Revoking: true}
		granted := false
		f.lose = func(step string) error {
			if step == "drop" && !granted {
				granted, f.records[7] = true, &kvdpb.LeaseRecord{Id: 7, Nonce: 2, Revoking: true}
				Shards{f.m}.Revoke(7)
			}
			return nil
		}
		Shards{f.m}.Revoke(7)
		synctest.Wait()
		require.True(t, granted)
		require.Empty(t, f.records)
	})
}
