package cluster

import (
	"cmp"
	"errors"
	"fmt"
)

// Options describe a cluster before it is started.
type Options struct {
	// Binary is the path of the server to run; it is given etcd's flags.
	Binary string
	// Members is the number of members; 0 means 1.
	Members int
	// Dir holds one directory and one log per member. Empty means a new temporary directory, which
	// Close removes.
	Dir string
	// Token is the initial cluster token. If it is empty, the base directory's name is used.
	Token string
	// Args are appended to every member's flags.
	Args []string
	// Env is added to every member's environment. Members also inherit this process's environment,
	// except for the ETCD_*, ETCDCTL_* and KVD_* variables.
	Env []string
	// ClientTLS, if set, makes members serve clients over TLS and require client certificates from
	// the same certificate authority.
	ClientTLS *Certs
	// PeerTLS, if set, makes members use mutual TLS with each other.
	PeerTLS *Certs
	// If Network is set, the traffic between members goes through proxies. Tests can then cut
	// links, delay them and simulate packet loss.
	Network bool
	// TenantPorts is how many ports each member has for tenants.
	TenantPorts int
}

func (o *Options) validate() error {
	if o.Binary == "" {
		return errors.New("cluster: no binary given")
	}
	o.Members = cmp.Or(o.Members, 1)
	if o.Members < 0 || o.Members > 9 {
		return fmt.Errorf("cluster: %d members asked for, 1 to 9 are possible", o.Members)
	}
	return nil
}

func (o *Options) clientScheme() string {
	if o.ClientTLS != nil {
		return "https"
	}
	return "http"
}

func (o *Options) peerScheme() string {
	if o.PeerTLS != nil {
		return "https"
	}
	return "http"
}
