// Package timelines works out how the timelines of one continuous backup are related: which
// incarnation of the cluster wrote each, which timeline it branched from, and which timelines ran
// at the same time. It uses only file names, so members can do this for an encrypted backup too.
//
// A cluster that was forced after a disaster cannot be told from a copy that was forced for
// staging, so both continue the backup in a new timeline, a branch. Readers ask which timeline is
// meant until an operator records a preference. If the original of a copy keeps writing, that is a
// conflict: members then also report a problem, and prune only their own timeline.
package timelines
