package admin

import (
	"context"
	"errors"
	"slices"
	"strconv"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// compareAndSet applies a command that is valid only for the cluster state that it was derived
// from. stale is true if another change came first; the caller may then derive the command again.
//
// If a response was lost and the command was resent, it may be rejected as stale only because its
// own earlier attempt succeeded. Deriving it again would then overwrite later changes. In that
// case, compareAndSet calls fate with an up-to-date view to find out whether the command was
// applied.
func (o *Operations) compareAndSet(
	ctx context.Context, cmd *kvdpb.PlacementCommand, fate func(*clusterstate.View) placement.Fate,
) (stale bool, err error) {
	repeated, err := o.placement.UpdateRepeated(ctx, cmd)
	if err != nil && status.Code(refusal(err)) != codes.Aborted {
		return false, refusal(err)
	}
	if failed := o.placement.Barrier(ctx); failed != nil || err == nil {
		return false, failed
	}
	if !repeated {
		return true, nil
	}
	switch fate(o.placement.View()) {
	case placement.Applied:
		return false, nil
	case placement.NotAppended:
		return true, nil
	}
	return false, status.Error(codes.Aborted, "kvd: cannot determine whether the change was applied: "+
		"its response was lost, and another change followed. Check the current value before you retry")
}

// Settings implements ShardOperations.
func (o *Operations) Settings(ctx context.Context) ([]clusterstate.Setting, error) {
	if !reqctx.AllowedWithoutQuorum(ctx) {
		if err := o.placement.Barrier(ctx); err != nil {
			return nil, err
		}
	}
	v := o.placement.View()
	all := clusterstate.Settings(v.Settings)
	for i, s := range all {
		all[i] = withClusterDefault(v, s)
	}
	return all, nil
}

// ChangeSetting implements ShardOperations.
func (o *Operations) ChangeSetting(ctx context.Context, name, value string, reset bool) (clusterstate.Setting, error) {
	for {
		if err := o.placement.Barrier(ctx); err != nil {
			return clusterstate.Setting{}, err
		}
		v := o.placement.View()
		next, shown, err := clusterstate.ChangeSetting(v.Settings, name, value, reset)
		if errors.Is(err, clusterstate.ErrNoSetting) {
			return shown, status.Errorf(codes.NotFound, "kvd: %v", err)
		}
		if err != nil {
			return shown, status.Errorf(codes.InvalidArgument, "kvd: %v", err)
		}
		change := &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_SetClusterSettings{
			SetClusterSettings: &kvdpb.SetClusterSettings{Settings: next, Version: v.SettingsVersion}}}
		// Validate the change here too, because a sequencer of the previous release does not know
		// all settings and would propose them unchecked.
		if err := clusterstate.CheckProposal(v, change); err != nil {
			return shown, status.Errorf(codes.FailedPrecondition, "kvd: %v", err)
		}
		stale, err := o.compareAndSet(ctx, change, func(now *clusterstate.View) placement.Fate {
			if again, _, err := clusterstate.ChangeSetting(now.Settings, name, value, reset); err == nil && proto.Equal(again, now.Settings) {
				return placement.Applied
			}
			if now.SettingsVersion == v.SettingsVersion+1 { // the settings changed exactly once since v, and that change was not ours
				return placement.NotAppended
			}
			return placement.Unknown
		})
		if !stale {
			return withClusterDefault(v, shown), err
		}
	}
}

// SetLimit creates or changes a rate limit.
func (o *Operations) SetLimit(ctx context.Context, req *kvdpb.LimitSetRequest) (*kvdpb.Limit, error) {
	return o.changeLimit(ctx, req.Name, func(before *kvdpb.Limit) (*kvdpb.Limit, error) {
		if before == nil && req.Prefix == nil && req.User == nil {
			return nil, status.Errorf(codes.InvalidArgument,
				"kvd: there is no limit %q yet: a new limit requires a prefix or a user", req.Name)
		}
		after := &kvdpb.Limit{Name: req.Name}
		if before != nil {
			after = proto.CloneOf(before)
		}
		if req.Prefix != nil {
			after.Prefix = req.Prefix
		}
		after.User = clusterstate.OrDefault(req.User, after.User)
		after.Requests = clusterstate.OrDefault(req.Requests, after.Requests)
		after.Writes = clusterstate.OrDefault(req.Writes, after.Writes)
		after.Bytes = clusterstate.OrDefault(req.Bytes, after.Bytes)
		if err := clusterstate.CheckLimit(after); err != nil {
			return nil, status.Errorf(codes.InvalidArgument, "kvd: %v", err)
		}
		return after, nil
	})
}

// RemoveLimit removes a rate limit.
func (o *Operations) RemoveLimit(ctx context.Context, name string) error {
	_, err := o.changeLimit(ctx, name, func(before *kvdpb.Limit) (*kvdpb.Limit, error) {
		if before == nil {
			return nil, status.Errorf(codes.NotFound, "kvd: there is no limit %q", name)
		}
		return nil, nil
	})
	return err
}

// changeLimit replaces the named rate limit with the result of next. If a concurrent change comes
// first, it calls next again with the new value.
func (o *Operations) changeLimit(ctx context.Context, name string, next func(before *kvdpb.Limit) (*kvdpb.Limit, error)) (after *kvdpb.Limit, err error) {
	for {
		if err := o.placement.Barrier(ctx); err != nil {
			return nil, err
		}
		before := o.placement.View().Limit(name)
		if after, err = next(before); err != nil {
			return nil, err
		}
		// If a response is lost, the command is resent. The cluster accepts the resent command as
		// long as the limit still has the command's new value, so a rejection means that a
		// different change came in between. The cluster state does not show whether the first
		// attempt was applied before that change. Report the outcome as unknown in that case.
		unknown := func(*clusterstate.View) placement.Fate { return placement.Unknown }
		if stale, err := o.compareAndSet(ctx, clusterstate.Command(&kvdpb.ChangeLimit{Before: before, After: after}), unknown); !stale {
			return after, err
		}
	}
}

// withClusterDefault fills in the defaults that depend on the cluster: those of replicas and
// split-bytes.
func withClusterDefault(v *clusterstate.View, s clusterstate.Setting) clusterstate.Setting {
	switch s.Name {
	case "replicas":
		unset := *v
		unset.Settings = &kvdpb.ClusterSettings{}
		s.Default = strconv.Itoa(max(unset.WantedReplicas(), clusterstate.DefaultReplicas))
	case "split-bytes":
		grown := uint64(grownSplitBytes(clusterstate.BalanceSettings(&kvdpb.ClusterSettings{}).SplitBytes, v.Map.Live()))
		all := clusterstate.Settings(&kvdpb.ClusterSettings{SplitBytes: &grown})
		s.Default = all[slices.IndexFunc(all, func(other clusterstate.Setting) bool { return other.Name == s.Name })].Value
	default:
		return s
	}
	if !s.Set {
		s.Value = s.Default
	}
	return s
}
