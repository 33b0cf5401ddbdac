package config

import "time"

func (c *Config) clusteringOptions() []option {
	return []option{
		{name: "initial-advertise-peer-urls", group: groupClustering, value: urls(&c.AdvertisePeerURLs),
			usage: "List of this member's peer URLs to advertise to the rest of the cluster."},
		{name: "initial-cluster", group: groupClustering, value: text(&c.InitialCluster),
			usage: "Initial members for bootstrapping the cluster, as comma-separated name=url pairs."},
		{name: "initial-cluster-state", group: groupClustering, value: oneOf(&c.InitialClusterState, StateNew, StateExisting),
			usage: "'new' to bootstrap a cluster, 'existing' to join one. Ignored once the data directory is initialized."},
		{name: "join", group: groupClustering, value: urls(&c.Join),
			usage: "Peer URLs of members of a running cluster. If this member has a new data directory and is not in that cluster, " +
				"it asks them to add it, and becomes a voter once it has caught up. Initial members also need --initial-cluster."},
		{name: "allow-unauthenticated-join", group: groupClustering, value: boolean(&c.AllowUnauthenticatedJoin),
			usage: "Let members join through this member without a peer certificate or member add, although authentication is enabled. " +
				"Set it only if a firewall protects the peer port."},
		{name: "initial-cluster-token", group: groupClustering, value: text(&c.InitialClusterToken),
			usage: "Token that distinguishes clusters that are bootstrapped with the same members. " +
				"A member that sets it cannot --join a cluster with another token."},
		{name: "advertise-client-urls", group: groupClustering, value: urls(&c.AdvertiseClientURLs),
			usage: "List of this member's client URLs to advertise to the public."},
		{name: "discovery-srv", group: groupClustering, value: text(&c.DiscoverySRV),
			usage: "DNS domain whose SRV records list the initial members of the cluster."},
		{name: "discovery-srv-name", group: groupClustering, value: text(&c.DiscoverySRVName),
			usage: "Suffix of the service name in DNS SRV queries."},
		{name: "strict-reconfig-check", group: groupClustering, value: boolean(&c.StrictReconfigCheck),
			usage: "Reject member changes that would cause quorum loss."},
		{name: "pre-vote", group: groupClustering, value: boolean(&c.PreVote),
			usage: "Run a pre-vote before each election, so that a member that was partitioned does not disrupt the cluster."},
		{name: "auto-compaction-retention", group: groupClustering, value: text(&c.AutoCompactionRetention),
			usage: "How much history automatic compaction keeps. 0 disables automatic compaction."},
		{name: "auto-compaction-mode", group: groupClustering, value: word(&c.AutoCompactionMode, "periodic", "revision"),
			usage: "Meaning of --auto-compaction-retention: 'periodic' (a duration, or hours) or 'revision' (a number of revisions)."},
		{name: "v2-deprecation", group: groupClustering,
			value:   oneOf(new("write-only"), "not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"),
			without: "kvd does not have etcd's v2 store",
			usage:   "Deprecation phase of etcd's v2 store."},
	}
}

// discoveryOptions returns etcd's discovery flags, which kvd does not support. Ignoring them would
// silently bootstrap a separate cluster, so Validate rejects the flags that enable discovery. The
// others have no effect.
func (c *Config) discoveryOptions() []option {
	return []option{
		{name: "discovery", group: groupClustering, value: text(&c.discoveryURL),
			usage: "URL of an etcd v2 discovery service. Rejected: " + noDiscovery + "."},
		{name: "discovery-token", group: groupClustering, value: text(&c.discoveryToken),
			usage: "Token of an etcd v3 discovery service. Rejected: " + noDiscovery + "."},
		{name: "discovery-endpoints", group: groupClustering, value: list(&c.discoveryEndpoints),
			usage: "Endpoints of an etcd v3 discovery service. Rejected: " + noDiscovery + "."},
		{name: "discovery-dial-timeout", group: groupClustering, value: duration(new(2 * time.Second)), without: noDiscovery,
			usage: "V3 discovery: dial timeout."},
		{name: "discovery-request-timeout", group: groupClustering, value: duration(new(5 * time.Second)), without: noDiscovery,
			usage: "V3 discovery: request timeout."},
		{name: "discovery-keepalive-time", group: groupClustering, value: duration(new(2 * time.Second)), without: noDiscovery,
			usage: "V3 discovery: keepalive time."},
		{name: "discovery-keepalive-timeout", group: groupClustering, value: duration(new(6 * time.Second)), without: noDiscovery,
			usage: "V3 discovery: keepalive timeout."},
		{name: "discovery-insecure-transport", group: groupClustering, value: boolean(new(true)), without: noDiscovery,
			usage: "V3 discovery: disable transport security."},
		{name: "discovery-insecure-skip-tls-verify", group: groupClustering, value: boolean(new(bool)), without: noDiscovery,
			usage: "V3 discovery: skip verification of the server's certificate."},
		{name: "discovery-cert", group: groupClustering, value: text(new(string)), without: noDiscovery,
			usage: "V3 discovery: client certificate file."},
		{name: "discovery-key", group: groupClustering, value: text(new(string)), without: noDiscovery,
			usage: "V3 discovery: client key file."},
		{name: "discovery-cacert", group: groupClustering, value: text(new(string)), without: noDiscovery,
			usage: "V3 discovery: CA file."},
		{name: "discovery-user", group: groupClustering, value: text(new(string)), without: noDiscovery,
			usage: "V3 discovery: user name."},
		{name: "discovery-password", group: groupClustering, value: text(new(string)), without: noDiscovery,
			usage: "V3 discovery: password."},
		{name: "discovery-fallback", group: groupClustering, value: oneOf(new("exit"), "exit", "proxy"), without: noDiscovery,
			usage: "What to do when discovery fails."},
		{name: "discovery-proxy", group: groupClustering, value: text(new(string)), without: noDiscovery,
			usage: "HTTP proxy for traffic to the discovery service."},
	}
}
