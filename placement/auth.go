package placement

import (
	"context"
	"errors"

	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// ChangeAuth applies a change of users and roles. It returns etcd's error if the change is
// rejected, and ErrGRPCAuthOldRevision if users or roles changed after the caller's permissions
// were checked. When it returns nil, the change is in force for every request that starts later.
//
// The auth state remembers the IDs of recent commands, so a command applies at most once. After a
// lost response, ChangeAuth resends the command only while the state would still recognize the
// command's ID. Otherwise it reports that the outcome is unknown.
func (n *Node) ChangeAuth(ctx context.Context, cmd *kvdpb.AuthCommand) error {
	ctx, giveUp := context.WithCancel(ctx)
	defer giveUp()
	resendable, sent := n.Auth().Resendable(cmd.GetId()), false
	res, _, err := n.updates.tryUntil(ctx, func(ctx context.Context) (*kvdpb.PlacementResult, bool, error) {
		if sent {
			if err := n.Barrier(ctx); err != nil {
				return nil, true, err
			}
			if !resendable(n.Auth()) {
				giveUp()
				return nil, true, errors.New("cannot determine whether the change was applied: too many changes followed it")
			}
		}
		res, ambiguous, err := n.updates.updateOnce(ctx, clusterstate.Command(cmd))
		sent = sent || ambiguous
		return res, ambiguous, err
	})
	var rejected *RejectedError
	if errors.As(err, &rejected) && rejected.Rejection == kvdpb.PlacementResult_AUTH_REFUSED {
		return authstate.Error(res.GetReason())
	}
	return err
}

// Auth returns the users and roles from this member's applied cluster state.
func (n *Node) Auth() *authstate.State { return n.View().Auth }
