package server

import (
	"context"
	"fmt"
	"os"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/joining"
)

// openPods starts keeping the cluster's membership in sync with the Kubernetes StatefulSet that
// runs this member. It does nothing without --kubernetes-stateful-set.
func (m *Member) openPods() error {
	if m.host.Config.KubernetesStatefulSet == "" {
		return nil
	}
	set, err := joining.OpenStatefulSet(m.host.Config.KubernetesStatefulSet, os.Getenv)
	if err != nil {
		return fmt.Errorf("--kubernetes-stateful-set=%s: %w", m.host.Config.KubernetesStatefulSet, err)
	}
	m.pods = joining.NewPodKeeper(joining.PodConfig{
		Set: set, Linger: joining.PodLinger, Pod: m.host.Config.Name, Joins: m.host.Config.JoinsByItself(),
		Members: func() []*kvdpb.Member { return m.cluster.Placement.View().Members }, Absences: m.cluster.Placement.Absences,
		Owner: m.cluster.Placement.Serving, Leave: m.leave, Needed: m.server.Safety.Awaited,
		Remove: m.remove, Logger: m.host.Log.Named("pods"),
	})
	m.cluster.OnClose(m.pods.Close)
	m.pods.Start()
	return nil
}

// Retire removes this member from the cluster if Kubernetes will not recreate its pod, and
// otherwise does nothing. Call it before Close. It may block until the member's data has moved to
// other members, but returns when ctx ends.
func (m *Member) Retire(ctx context.Context) {
	if run := m.process.current.Load(); run != nil && run.pods != nil {
		run.pods.Retire(ctx)
	}
}

// remove removes a member whose pod will not come back.
func (m *Member) remove(ctx context.Context, id uint64) error {
	_, err := m.cluster.Membership.RemoveMember(ctx, id)
	if err == nil {
		m.cluster.AuditOwnChange("MemberRemove", id)
	}
	return err
}

// leave removes this member from the cluster and returns once its data has moved.
func (m *Member) leave(ctx context.Context) error {
	if m.cluster.Placement.View().Member(m.host.Identity.Member) != nil { // a member that is not in the view is already leaving
		if err := m.remove(ctx, m.host.Identity.Member); err != nil {
			return err
		}
	}
	select {
	case <-m.cluster.Membership.Removed(): // the local view may never show the removal
		return m.host.Dir.Leave()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// zoneOfNode returns a function that asks Kubernetes for the zone of this member's node. It returns
// nil unless the member runs in a StatefulSet and the pod's environment has the node's name.
func zoneOfNode(cfg *config.Config) func(context.Context) (string, error) {
	node := os.Getenv(joining.NodeVariable)
	if cfg.KubernetesStatefulSet == "" || node == "" {
		return nil
	}
	return func(ctx context.Context) (string, error) {
		set, err := joining.OpenStatefulSet(cfg.KubernetesStatefulSet, os.Getenv)
		if err != nil {
			return "", err
		}
		return set.Zone(ctx, node)
	}
}
