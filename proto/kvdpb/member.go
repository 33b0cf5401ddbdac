package kvdpb

import "slices"

// Publishes reports whether the record already has the name, client URLs and zone that the member
// publishes at startup.
func (m *Member) Publishes(name string, clientURLs []string, zone string) bool {
	return m.Name == name && slices.Equal(m.ClientUrls, clientURLs) && m.Zone == zone
}
