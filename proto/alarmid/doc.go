// Package alarmid defines the member IDs of alarms that do not belong to a real member. The tool
// that raises such an alarm and the server that reports it share these values, which never change.
package alarmid

// Fence is the member ID of the CORRUPT alarm that blocks writes during a migration. The ID
// distinguishes this alarm from the alarm of a member that is really corrupt. As bytes it reads
// "kvdfence".
const Fence uint64 = 0x6b766466656e6365

// Cutover is the member ID of a second CORRUPT alarm, which a migration raises in addition to Fence
// just before the new cluster takes over. A kvd cluster renews no leases while this alarm is
// active. As bytes it reads "kvdmoved".
const Cutover uint64 = 0x6b76646d6f766564

// OfMigration reports whether an alarm's member ID is Fence, Cutover or a claim.
func OfMigration(member uint64) bool { return member == Fence || member == Cutover || IsClaim(member) }
