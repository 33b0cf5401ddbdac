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

// A revocation may be sent twice, so it names the record's nonce and cannot end a later lease with
// the same ID. A generated ID is its own nonce, which saves reading the record first. Generated IDs
// have a fixed top byte, so that other IDs rarely cost a wrong guess.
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
		// An earlier attempt was applied.
		err = nil
	}
	if err == nil {
		m.stats.revoked.Add(1)
		m.notifyObserver()
	}
	return answer.GetRevision(), err
}

// inspectAndRevoke revokes a lease whose nonce is unknown. guessed means that a revocation with a
// guessed nonce may have been applied.
func (m *Manager) inspectAndRevoke(ctx context.Context, id int64, guessed bool) (_ *kvdpb.LeaseAnswer, unsure bool, _ error) {
	inspect := &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_Inspect{Inspect: id}}
	if !looksGenerated(id) {
		// This is the request's first call.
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
	// Records that were restored or copied to a standby have no nonce. Any other record may have
	// been granted after the guess had ended its predecessor.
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
