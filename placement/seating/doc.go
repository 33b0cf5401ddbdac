// Package seating decides on which hosts tenants have their seats. It is pure: it is given hosts
// and records, and returns records.
//
// It only says which seats join and which leave. The tenant does the rest with its own changes of
// members, which take a new seat in before an old one goes, and cost no group its majority.
//
// # What it aims at, the most urgent first
//
//  1. No seat on a host that departs; nor on one that is lost, where another could take it.
//  2. Three seats, where there are hosts enough.
//  3. Seats of one tenant in different zones.
//  4. About as many seats on each host.
//
// A tenant moves one seat at a time, and for the last two aims only while all its hosts run.
package seating
