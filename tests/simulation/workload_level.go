package simulation

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// With oldLevelFeature, a cluster begins at oldLevel and usually rises later. With
// previousLevelFeature, it stays at oldLevel.
const (
	oldLevelFeature      = "old-level"
	previousLevelFeature = "previous-level"
	oldLevel             = version.Newest - 1
)

// finalLevel returns the level to which upgraded members raise the cluster.
func (p *plan) finalLevel() version.Level {
	if p.has(previousLevelFeature) {
		return oldLevel
	}
	return version.Newest
}

// holdLevel upgrades the members, so that only the setting raise-level holds the level back.
func holdLevel(r *round) {
	r.changeSetting("raise-level", "off")
	for _, m := range r.members {
		m.Kill()
		m.RaiseTo = r.finalLevel()
	}
	r.awaitReady("after the upgrade")
}

// raiseLevel sometimes lets the level rise during a burst of requests.
func raiseLevel(r *round, via *member) {
	const count = "level rises"
	if r.Counts[count] > 0 || r.rng.IntN(r.episodes()/2) > 0 {
		return
	}
	delay := between(r.rng, time.Millisecond, burstTime/2)
	r.working.Go(func() {
		time.Sleep(delay)
		err := within(callTimeout, func(ctx context.Context) error {
			_, err := via.admin().ChangeSetting(ctx, &kvdpb.ChangeSettingRequest{Name: "raise-level", Value: "on"})
			return err
		})
		r.Note("OPERATION raise-level returned %v", err)
		if err == nil {
			r.Counts[count] = 1
		}
	})
}
