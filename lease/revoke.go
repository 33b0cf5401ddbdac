package lease

import (
	"context"
	"errors"
	"math/rand/v2"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A revocation may be sent twice. It therefore carries the nonce of the lease's record, so that it
// cannot end a later lease with the same ID. For an ID that kvd generates, the nonce equals the ID,
// so Revoke need not read the record first. Generated IDs have a fixed top byte (generatedTag), so
// that Revoke rarely mistakes a client-chosen ID for a generated one.
const (
	generatedTag  = 0x6b
	generatedBits = 56
)

func generateID() int64 { return generatedTag<<generatedBits | rand.Int64N(1<<generatedBits) }

func looksGenerated(id int64) bool { return id>>generatedBits == generatedTag }

// Revoke ends a lease and waits until its keys are deleted. It returns the revision of the
// deletion, or the current one if there were no keys. It fails with rpctypes.ErrGRPCLeaseNotFound.
func (m *Manager) Revoke(ctx context.Context, id int64) (revision int64, err error) {
	var answer *kvdpb.LeaseAnswer
	unsure := false
	if looksGenerated(id) {
		answer, unsure, err = m.callChecked(ctx, id, revokeCall(ctx, id, uint64(id)))
	}
	if !looksGenerated(id) || errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
		answer, unsure, err = m.inspectAndRevoke(ctx, id, unsure)
	}
	if unsure && errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
		// The lease is gone because an earlier attempt of this revocation was applied, so report
		// success.
		err = nil
	}
	if err == nil {
		m.stats.revoked.Add(1)
		m.cfg.Observer.LeasesChanged()
	}
	return answer.GetRevision(), err
}

// inspectAndRevoke reads a lease's record to learn its nonce, which distinguishes leases with the
// same ID. It then revokes the lease. The argument guessed is true if an earlier attempt may
// already have been applied. That attempt assumed that the nonce equals the ID.
func (m *Manager) inspectAndRevoke(ctx context.Context, id int64, guessed bool) (_ *kvdpb.LeaseAnswer, unsure bool, _ error) {
	inspect := &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_Inspect{Inspect: id}}
	if !looksGenerated(id) {
		// For a client-chosen ID, this read is the revocation's first call to the shard's owner.
		// The first call must carry the client's auth version, so that the owner can check it.
		version := auth.Version(ctx)
		inspect.Auth = &version
	}
	answer, _, err := m.cfg.Router.Lease(ctx, keyspace.Lease(id), inspect)
	if err != nil {
		return answer, guessed, err
	}
	info, err := oneInfo(id, answer)
	if err != nil {
		return nil, guessed, err
	}
	// An earlier attempt of this revocation may have been applied, and it assumed a different nonce
	// than the lease now has. That attempt may have revoked the original lease, and a client may
	// then have granted the ID again. So report an unknown outcome. The exception is a record
	// without a nonce, which cannot be a new grant: it was restored from a snapshot or copied to a
	// standby.
	if guessed && info.nonce != 0 && info.nonce != uint64(id) {
		return nil, true, rpctypes.ErrGRPCTimeoutDueToConnectionLost
	}
	answer, unsure, err = m.cfg.Router.Lease(ctx, keyspace.Lease(id), revokeCall(ctx, id, info.nonce))
	return answer, guessed || unsure, err
}

func revokeCall(ctx context.Context, id int64, nonce uint64) *kvdpb.LeaseCall {
	revoker := auth.Writer(ctx)
	revoker.Cause = kvdpb.HistoryWriter_LEASE_REVOKED
	return &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_Revoke{Revoke: id}, Revoker: revoker.Append(nil), Nonce: &nonce}
}
