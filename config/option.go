package config

import "strings"

// group is a heading of --help-all.
type group string

const (
	groupMember     group = "Member"
	groupClustering group = "Clustering"
	groupSecurity   group = "Security"
	groupAuth       group = "Auth"
	groupMonitoring group = "Profiling and Monitoring"
	groupLogging    group = "Logging"
	groupTracing    group = "Distributed tracing"
	groupFeatures   group = "Features"
	groupUnsafe     group = "Unsafe feature"
	groupKvd        group = "kvd"
	groupOlder      group = "Flags of etcd 3.4 to 3.6"
)

var groups = []group{groupMember, groupClustering, groupSecurity, groupAuth, groupMonitoring, groupLogging,
	groupTracing, groupFeatures, groupUnsafe, groupKvd, groupOlder}

// option is one row of the table of settings.
type option struct {
	name  string
	group group
	value *value
	usage string
	// shown overrides the default value that --help shows.
	shown string
	// without is the reason why the setting has no effect. It is empty for a setting that has an
	// effect.
	without string
	// fileOnly settings are keys of the configuration file, not flags.
	fileOnly bool
	// translate applies the value of a setting of etcd 3.4 to 3.6. It may be nil.
	translate func(string) error
}

// guards reports whether the setting controls access, so that silently ignoring it would be a
// security risk. The member's own certificate and key files do not count. If they are ignored, the
// member does not serve TLS at all and reports that.
func (o *option) guards() bool {
	return (o.group == groupSecurity || o.group == groupAuth) && !strings.HasSuffix(o.name, "cert-file") && !strings.HasSuffix(o.name, "key-file")
}

// These are explanations of why a setting has no effect. Several settings share each of them.
const (
	noBolt      = "kvd does not use bbolt"
	noDiscovery = "kvd does not support discovery services"
)

// options returns the table of all settings, bound to the fields of c.
func (c *Config) options() []option {
	var table []option
	table = append(table, c.memberOptions()...)
	table = append(table, c.clusteringOptions()...)
	table = append(table, c.discoveryOptions()...)
	table = append(table, c.securityOptions()...)
	table = append(table, c.serviceOptions()...)
	table = append(table, c.featureOptions()...)
	table = append(table, c.kvdOptions()...)
	table = append(table, c.tenantOptions()...)
	table = append(table, c.standbyOptions()...)
	return append(table, c.olderOptions(named(table))...)
}

// named indexes the options by name.
func named(table []option) map[string]*option {
	found := make(map[string]*option, len(table))
	for i := range table {
		found[table[i].name] = &table[i]
	}
	return found
}
