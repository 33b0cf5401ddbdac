package config

import (
	"fmt"
	"time"

	"go.etcd.io/etcd/pkg/v3/featuregate"
)

const featureGatesFlag = "feature-gates"

const (
	initialCorruptCheck    featuregate.Feature = "InitialCorruptCheck"
	compactHashCheck       featuregate.Feature = "CompactHashCheck"
	leaseCheckpoint        featuregate.Feature = "LeaseCheckpoint"
	leaseCheckpointPersist featuregate.Feature = "LeaseCheckpointPersist"
)

// featureSpecs lists etcd's feature gates. Only the two gates for corruption checks affect kvd. The
// other features are either always on or do not exist in kvd.
var featureSpecs = map[featuregate.Feature]featuregate.FeatureSpec{
	"StopGRPCServiceOnDefrag":      {PreRelease: featuregate.Alpha},
	initialCorruptCheck:            {PreRelease: featuregate.Alpha},
	compactHashCheck:               {PreRelease: featuregate.Alpha},
	"TxnModeWriteWithSharedBuffer": {Default: true, PreRelease: featuregate.Beta},
	leaseCheckpoint:                {PreRelease: featuregate.Alpha},
	leaseCheckpointPersist:         {PreRelease: featuregate.Alpha},
	"SetMemberLocalAddr":           {PreRelease: featuregate.Alpha},
	"FastLeaseKeepAlive":           {Default: true, PreRelease: featuregate.Beta},
	"PriorityRequest":              {PreRelease: featuregate.Alpha},
}

func newFeatureGate() featuregate.MutableFeatureGate {
	gate := featuregate.New("kvd", nil)
	if err := gate.Add(featureSpecs); err != nil {
		panic(fmt.Sprintf("config: the table of feature gates contradicts itself: %v", err)) // the table is constant, so this is a bug
	}
	return gate
}

// gates returns the flag value that parses --feature-gates into gate.
func gates(gate featuregate.MutableFeatureGate) *value {
	return &value{kind: "list", show: gate.String, set: gate.Set}
}

// InitialCorruptCheck reports whether a member compares its data with others before it serves.
func (c *Config) InitialCorruptCheck() bool { return c.Features.Enabled(initialCorruptCheck) }

// CorruptCheckPeriod returns how often the replicas of each shard are compared. 0 selects the
// default of package integrity.
func (c *Config) CorruptCheckPeriod() time.Duration {
	period := c.CorruptCheckTime
	if t := c.CompactHashCheckTime; t > 0 && c.Features.Enabled(compactHashCheck) && (period <= 0 || t < period) {
		period = t
	}
	return max(period, 0)
}
