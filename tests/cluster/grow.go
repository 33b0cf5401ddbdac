package cluster

import "strings"

// Add allocates a member that will join a running cluster, but does not start it. The caller must
// register the member with MemberAdd before starting it. join lists the existing members.
func (c *Cluster) Add(join ...*Member) (*Member, error) {
	m, err := newMember(c, len(c.Members))
	if err != nil {
		return nil, err
	}
	c.Members = append(c.Members, m)
	var parts []string
	for _, other := range append(join, m) {
		parts = append(parts, other.Name+"="+other.PeerURL)
	}
	// These flags override the defaults, because the last value of a repeated flag wins.
	m.SetArgs("--initial-cluster="+strings.Join(parts, ","), "--initial-cluster-state=existing")
	return m, nil
}
