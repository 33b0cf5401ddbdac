// Package eventlog holds one member's copy of a cluster's event log.
//
// The log does not use Raft, so that it can record a loss of quorum. It is a set of immutable
// events. One member records an event and sends it to the others. Two logs are combined by taking
// their union, which needs no agreement on an order.
//
// # Guarantees
//
//   - Recording never waits for a disk or a peer. A crash can therefore lose the last events.
//   - The log, its file and its queues are bounded. Routine events, such as shard moves, have a
//     separate limit, so they never displace a leader change or an alarm.
//   - Without new events, the log runs no goroutine and writes nothing.
//   - A missing or corrupt file costs only the events that cannot be read.
package eventlog
