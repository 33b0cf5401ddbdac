package alarmid

// A claim is the member ID of the CORRUPT alarm that identifies the owner of a fence. An etcd alarm
// has no other field, so the claim packs three values. From the most significant bit down:
//
//	24 bits  the Direction
//	24 bits  the leading bits of the ID of the cluster that takes over
//	16 bits  a random number for each attempt
const (
	attemptBits = 16
	clusterBits = 24
)

// Direction distinguishes a migration's cutover from its rollback.
type Direction uint64

// As bytes, the directions read "kv>" and "kv<".
const (
	Forward  Direction = 0x6b763e
	Rollback Direction = 0x6b763c
)

// Claim returns the claim of one attempt to hand over to the cluster with the given ID.
func (d Direction) Claim(cluster uint64, attempt uint16) uint64 {
	return (uint64(d)<<clusterBits|cluster>>(64-clusterBits))<<attemptBits | uint64(attempt)
}

// Has reports whether an alarm's member ID is a claim in this direction.
func (d Direction) Has(member uint64) bool { return member>>(clusterBits+attemptBits) == uint64(d) }

// Names reports whether a claim is in this direction and names the cluster with the given ID.
func (d Direction) Names(claim, cluster uint64) bool { return claim == d.Claim(cluster, uint16(claim)) }

// IsClaim reports whether an alarm's member ID is a claim.
func IsClaim(member uint64) bool { return Forward.Has(member) || Rollback.Has(member) }
