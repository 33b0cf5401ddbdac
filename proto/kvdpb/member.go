package kvdpb

import "slices"

// Publishes reports whether the member record m already has the given name, client URLs and zone,
// which a member publishes to the cluster at startup.
func (m *Member) Publishes(name string, clientURLs []string, zone string) bool {
	return m.Name == name && slices.Equal(m.ClientUrls, clientURLs) && m.Zone == zone
}

// Changing reports whether a tenant member is joining or leaving. A member that only waits for the
// promotion of its host is not changing.
func (s *Seat) Changing() bool {
	return s.State == Seat_LEAVING || s.State == Seat_JOINING && !s.AwaitsPromotion
}
