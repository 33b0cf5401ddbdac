package kvdpb

import "slices"

// Publishes tells whether the record has all that its member tells of itself when it starts.
func (m *Member) Publishes(name string, clientURLs []string, zone string) bool {
	return m.Name == name && slices.Equal(m.ClientUrls, clientURLs) && m.Zone == zone
}
