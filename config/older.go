package config

import (
	"fmt"
	"strconv"
	"strings"

	"go.etcd.io/etcd/pkg/v3/featuregate"
)

const (
	noV2         = "kvd does not serve etcd's v2 API"
	noV2Proxy    = "kvd cannot run as etcd's v2 proxy"
	experimental = "experimental-"
)

// graduated lists the settings that etcd 3.4 to 3.6 also accept with the prefix "experimental-".
var graduated = strings.Fields(`backend-bbolt-freelist-type bootstrap-defrag-threshold-megabytes compact-hash-check-time
compaction-batch-limit compaction-sleep-interval corrupt-check-time distributed-tracing-address
distributed-tracing-instance-id distributed-tracing-sampling-rate distributed-tracing-service-name downgrade-check-time
enable-distributed-tracing memory-mlock peer-skip-client-san-verification snapshot-catchup-entries
warning-apply-duration warning-unary-request-duration watch-progress-notify-interval`)

// gated lists the experimental flags that became feature gates.
var gated = []struct {
	name string
	gate featuregate.Feature
}{
	{"compact-hash-check-enabled", compactHashCheck},
	{"enable-lease-checkpoint", leaseCheckpoint},
	{"enable-lease-checkpoint-persist", leaseCheckpointPersist},
	{"initial-corrupt-check", initialCorruptCheck},
	{"stop-grpc-service-on-defrag", "StopGRPCServiceOnDefrag"},
	{"txn-mode-write-with-shared-buffer", "TxnModeWriteWithSharedBuffer"},
}

// olderOptions returns the settings of etcd 3.4 to 3.6 that etcd 3.7 has renamed or removed. Their
// values are kept as text until translateOlder applies them to the settings in current.
func (c *Config) olderOptions(current map[string]*option) []option {
	var table []option
	add := func(kind string, o option) {
		o.group, o.value = groupOlder, text(new(string))
		o.value.kind = kind
		table = append(table, o)
	}
	rename := func(name string, to *option) {
		add(to.value.kind, option{name: name, usage: "Former name of --" + to.name + ".", without: to.without,
			translate: func(s string) error { return c.setSuccessor(name, to, s) }})
	}
	for _, name := range graduated {
		rename(experimental+name, current[name])
	}
	for _, g := range gated {
		name := experimental + g.name
		add(kindBool, option{name: name, usage: fmt.Sprintf("Former name of the feature gate %s.", g.gate),
			translate: func(s string) error { return c.setGate(name, g.gate, s) }})
	}
	rename("log-output", current["log-outputs"])
	add(kindBool, option{name: "debug", usage: "If true, the same as --log-level=debug.",
		translate: ifTrue(func() error { return c.setSuccessor("debug", current["log-level"], "debug") })})

	add(kindBool, option{name: "enable-v2", usage: "Serve the v2 API. The flag must be false.", without: noV2,
		translate: ifTrue(func() error { return fmt.Errorf("%s: move all clients to the v3 API, and remove the setting", noV2) })})
	add("string", option{name: experimental + "enable-v2v3", usage: "Key prefix of the emulated v2 API.", without: noV2})
	add("string", option{name: "proxy", usage: "Mode of the v2 proxy. The flag must be 'off'.", without: noV2Proxy,
		translate: func(s string) error {
			if s != "off" {
				return fmt.Errorf("%s: connect the clients to the members instead", noV2Proxy)
			}
			return nil
		}})
	for name := range strings.FieldsSeq("dial-timeout failure-wait read-timeout refresh-interval write-timeout") {
		add("string", option{name: "proxy-" + name, usage: "Timing of the v2 proxy.", without: noV2Proxy})
	}
	add("string", option{name: "log-package-levels", usage: "Log level of each package.", without: "--log-level applies to all packages"})
	add(kindBool, option{name: "next-cluster-version-compatible", usage: "Let etcd 3.4 join a cluster of etcd 3.5.",
		without: "kvd cannot join an etcd cluster"})
	return table
}

// ifTrue returns a function that parses a boolean, and calls then if it is true.
func ifTrue(then func() error) func(string) error {
	return func(s string) error {
		var on bool
		if err := boolean(&on).Set(s); err != nil || !on {
			return err
		}
		return then()
	}
}

// translateOlder applies the settings that were given under the names of etcd 3.4 to 3.6. A bad
// value is an error only in a flag, because earlier releases of kvd ignored these variables and
// keys.
func (c *Config) translateOlder(wrong *problems) {
	for _, o := range c.options() {
		source := c.source(o.name)
		if o.translate == nil || !source.set() {
			continue
		}
		switch err := o.translate(source.text); {
		case err == nil:
		case source.Origin == FromFlag:
			wrong.about(o.name).addf("invalid value %q for --%s: %w", source.text, o.name, err)
		default:
			c.warn(source.Name, "has no effect: "+err.Error())
			delete(c.sources, o.name)
		}
	}
}

// setSuccessor sets the setting that replaced the one named older, unless it is set itself.
func (c *Config) setSuccessor(older string, successor *option, value string) error {
	if source := c.source(successor.name); source.set() {
		if source.text != value {
			c.warn(older, "has no effect: "+source.String()+" overrides it")
		}
		return nil
	}
	if err := successor.value.Set(value); err != nil {
		return err
	}
	if successor.without == "" { // otherwise both names would get the same warning
		source := c.source(older)
		source.text = value
		c.from(successor.name, source)
	}
	return nil
}

// setGate sets the feature gate that replaced the setting named older, unless --feature-gates
// names that gate.
func (c *Config) setGate(older string, gate featuregate.Feature, value string) error {
	var on bool
	if err := boolean(&on).Set(value); err != nil {
		return err
	}
	source := c.source(featureGatesFlag)
	for pair := range strings.SplitSeq(source.text, ",") {
		if name, _, _ := strings.Cut(pair, "="); strings.TrimSpace(name) == string(gate) {
			if c.Features.Enabled(gate) != on {
				c.warn(older, "has no effect: "+source.String()+" overrides it")
			}
			return nil
		}
	}
	if !source.set() {
		c.markDerived(featureGatesFlag, "--"+older)
	}
	return c.Features.Set(string(gate) + "=" + strconv.FormatBool(on))
}
