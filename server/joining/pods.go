package joining

import (
	"context"
	"fmt"
	"net/url"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// checkInterval is how often the sequencer's member looks for members whose pods will not be
	// recreated.
	checkInterval = 30 * time.Second
	// removeTimeout limits the removal of one member whose pod will not be recreated.
	removeTimeout = time.Minute
	// leaveRetry is how long a member waits before it tries again to leave or stop.
	leaveRetry = time.Second
	// PodLinger is a value for PodConfig.PodLinger, the time that a member keeps serving after a
	// termination signal. It is long enough for most Kubernetes clusters to stop routing to a
	// terminating pod.
	PodLinger = 5 * time.Second
	// maxRetireWait limits how long a restarting member keeps running because the others need it.
	maxRetireWait = 5 * time.Minute
)

// PodConfig configures a PodKeeper. All fields except PodLinger are required.
type PodConfig struct {
	Set *StatefulSet
	// Linger is the minimum time that a member keeps serving after a termination signal. Services
	// still send it new connections during that time, and those would hang if the pod were gone.
	Linger time.Duration
	// Pod is the name of this member's pod.
	Pod string
	// Joins reports whether the member can safely rejoin with an empty volume.
	Joins bool
	// Members returns the cluster's members. Absences returns since when each down member has been
	// down.
	Members  func() []*kvdpb.Member
	Absences func() map[uint64]time.Time
	// Owner reports whether this member is responsible for removing others.
	Owner func() bool
	// Remove removes another member from the cluster. It fails if data would be lost.
	Remove func(ctx context.Context, id uint64) error
	// Leave removes this member from the cluster, and returns when the cluster no longer needs it.
	// It fails if data would be lost.
	Leave func(ctx context.Context) error
	// Needed describes why the cluster temporarily needs this member, or is empty if there is
	// nothing to wait for.
	Needed func(ctx context.Context) string
	Logger *zap.Logger
}

// PodKeeper keeps the cluster's membership in line with the StatefulSet.
type PodKeeper struct {
	cfg    PodConfig
	cancel context.CancelFunc
	done   sync.WaitGroup
	// refusals holds the last logged removal error of each member. Only Start's goroutine uses it.
	refusals map[uint64]string
}

// NewPodKeeper returns a keeper that does nothing until Start or Retire.
func NewPodKeeper(cfg PodConfig) *PodKeeper {
	return &PodKeeper{cfg: cfg, refusals: map[uint64]string{}}
}

// Start periodically removes members that are down and whose pods will not be recreated.
func (k *PodKeeper) Start() {
	ctx, cancel := context.WithCancel(context.Background())
	k.cancel = cancel
	k.done.Go(func() {
		for range timeutil.EveryAfter(ctx, checkInterval) {
			if k.cfg.Owner() {
				k.removeDismissed(ctx)
			}
		}
	})
}

// Close stops the work that Start began, and waits for it.
func (k *PodKeeper) Close() {
	if k.cancel != nil {
		k.cancel()
	}
	k.done.Wait()
}

// removeDismissed removes the members that are down and whose pods will not be recreated.
func (k *PodKeeper) removeDismissed(ctx context.Context) {
	absent := k.cfg.Absences()
	var down []*kvdpb.Member
	for _, m := range k.cfg.Members() {
		if since, missed := absent[m.Id]; missed && time.Since(since) > checkInterval {
			down = append(down, m)
		}
	}
	if len(down) == 0 {
		return
	}
	set, err := k.cfg.Set.read(ctx)
	if err != nil {
		k.cfg.Logger.Warn("cannot determine whether the pods of members that are down will be recreated", zap.Error(err))
		return
	}
	for _, m := range down {
		pod := podOf(m)
		if !k.cfg.Set.dismisses(set, pod) {
			continue
		}
		removing, cancel := context.WithTimeout(ctx, removeTimeout)
		err := k.cfg.Remove(removing, m.Id)
		cancel()
		switch {
		case err == nil:
			delete(k.refusals, m.Id)
			k.cfg.Logger.Info("removed a member whose pod will not be recreated",
				zap.String("pod", pod), zap.String("member-id", fmt.Sprintf("%x", m.Id)))
		case err.Error() != k.refusals[m.Id]:
			k.refusals[m.Id] = err.Error()
			k.cfg.Logger.Warn("cannot yet remove a member whose pod will not be recreated", zap.String("pod", pod),
				zap.String("member-id", fmt.Sprintf("%x", m.Id)), zap.Error(err))
		}
	}
}

// podOf returns the name of a member's pod. A member that has never served has no name yet, so the
// pod's name comes from its peer URL.
func podOf(m *kvdpb.Member) string {
	if m.Name != "" {
		return m.Name
	}
	for _, text := range m.PeerUrls {
		if u, err := url.Parse(text); err == nil {
			pod, _, _ := strings.Cut(u.Hostname(), ".")
			return pod
		}
	}
	return ""
}

// Retire prepares this member for the termination of its pod. It first keeps serving for
// Config.Linger. Then, if the StatefulSet will not recreate the pod, it removes this member from
// the cluster and deletes its volumes. Otherwise it returns once the member is safe to stop. If ctx
// ends first, the member stays in the cluster and keeps its volumes.
//
// The wait comes first because a removed member cannot serve the clients that a Kubernetes Service
// still sends to it.
func (k *PodKeeper) Retire(ctx context.Context) {
	if timeutil.Sleep(ctx, k.cfg.Linger) {
		k.depart(ctx)
	}
}

func (k *PodKeeper) depart(ctx context.Context) {
	set, err := k.cfg.Set.read(ctx)
	if err != nil {
		k.cfg.Logger.Warn("cannot determine whether this pod will be recreated; the member stays in the cluster", zap.Error(err))
		return
	}
	if !k.cfg.Set.dismisses(set, k.cfg.Pod) {
		if set.runs() {
			k.awaitOthers(ctx)
		}
		return
	}
	k.cfg.Logger.Info("the StatefulSet was scaled down below this pod; leaving the cluster before exiting",
		zap.Int("replicas", *set.Spec.Replicas))
	if !k.leave(ctx) {
		return
	}
	if !k.cfg.Joins {
		// Keep the volumes of an initial member. With an empty volume, it could bootstrap a new
		// cluster while the members with the data are down.
		k.cfg.Logger.Info("the member has left the cluster; its volumes are kept because it was an initial member, " +
			"and are emptied when it rejoins")
		return
	}
	if err := k.cfg.Set.dropClaims(ctx, set, k.cfg.Pod); err != nil {
		k.cfg.Logger.Warn("the member has left the cluster, but its volumes could not be deleted", zap.Error(err))
		return
	}
	k.cfg.Logger.Info("the member has left the cluster; its volumes are deleted with its pod")
}

// leave retries this member's removal until it succeeds or ctx ends, and reports whether it
// succeeded.
func (k *PodKeeper) leave(ctx context.Context) bool {
	refusal := ""
	for {
		err := k.cfg.Leave(ctx)
		if err == nil {
			return true
		}
		if ctx.Err() == nil && err.Error() != refusal {
			refusal = err.Error()
			k.cfg.Logger.Info("the member cannot leave the cluster yet", zap.Error(err))
		}
		if !timeutil.Sleep(ctx, leaveRetry) {
			k.cfg.Logger.Warn("exiting without having left the cluster; the member's volumes are kept", zap.String("reason", refusal))
			return false
		}
	}
}

// awaitOthers returns when this member is safe to stop. A PodDisruptionBudget is not enough: it
// counts ready pods, but a member may have lost a disk or fallen behind since it became ready.
func (k *PodKeeper) awaitOthers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, maxRetireWait)
	defer cancel()
	last := ""
	for {
		why := k.cfg.Needed(ctx)
		if why == "" {
			return
		}
		if why != last {
			last = why
			k.cfg.Logger.Info("delaying shutdown until this member is safe to stop; send another signal to exit now",
				zap.String("reason", why))
		}
		if !timeutil.Sleep(ctx, leaveRetry) {
			k.cfg.Logger.Warn("shutting down although the cluster still needs this member for quorum", zap.String("reason", last))
			return
		}
	}
}
