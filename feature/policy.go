package feature

import "github.com/kvd-io/kvd/auth"

// Policy says who may call a method, when it is available, how a tenant is charged for it, and
// what the audit log records. Only Cost is required.
type Policy struct {
	// Permission is nil for a method that requires the root role.
	Permission   *Permission
	Availability Availability
	Cost         Cost
	Memory       Memory
	Storage      Storage
	// Scans is set for a method that reads or rewrites all of the data.
	Scans bool
	// Waits is set for a method that waits for other clients, or for members that may be down. It
	// is not reported as a slow request.
	Waits bool
	Audit Audit
	// Describe, if set, adjusts the audit log entry of a request. For a stream, req is the first
	// message, or nil if none was received.
	Describe func(req any, line *AuditLine)
}

// Permission decides who may call a method while authentication is enabled.
type Permission struct {
	// Check returns an error if the caller is not permitted. For a stream, req is nil.
	Check func(c *auth.Caller, req any) error
	// Confirm makes the server first confirm with the sequencer that this member's copy of the
	// users and roles is current. Set it unless the handler contacts the sequencer anyway, or
	// reveals nothing confidential.
	Confirm bool
}

var (
	// AnyUser permits every authenticated user.
	AnyUser = &Permission{Check: func(c *auth.Caller, _ any) error { return c.User() }}
	// Unchecked is for a method that is public, or whose handler checks permissions itself.
	Unchecked = &Permission{}
)

// Availability says when a member serves a method.
type Availability uint8

const (
	// WithQuorum methods are rejected while the member has lost quorum. Unary calls that are in
	// progress are canceled.
	WithQuorum Availability = iota
	// WithoutQuorum methods are served by every voting member.
	WithoutQuorum
	// OnLearners methods are served without quorum, and by learners too.
	OnLearners
)

// Cost says how a method is charged to the traffic limit of a tenant.
type Cost uint8

const (
	// Metered marks a unary method that waits until the tenant's traffic limit allows it. Both its
	// request and its response are charged to the limit.
	Metered Cost = iota + 1
	// ByHandler marks a method that reads or writes keys. Its handler applies all rate limits
	// itself, using package admission.
	ByHandler
	// Paced marks a stream that is slowed down, message by message, to the tenant's traffic limit.
	Paced
	// Essential marks a unary method that is charged to the tenant's traffic limit, but never waits
	// for it. A client needs such methods to log in, to diagnose an exhausted limit, or to free
	// space.
	Essential
	// Free marks a method that does not count against the tenant's traffic limit. It is for methods
	// that keep leases and connections alive with small, fixed-size messages. It is also for
	// methods that only the host cluster serves.
	Free
)

// Memory says how a method is charged to a tenant's memory budget. Every call is charged for its
// own overhead, for its request, and for its response until the response is written. The zero value
// is for methods that need no more than that.
type Memory uint8

const (
	// HoldsKeys marks a method, such as Range or Put, whose requests and responses can be large. A
	// large request waits until it fits into the memory budget. Memory for the response is reserved
	// while the keys are read.
	HoldsKeys Memory = iota + 1
	// HoldsList marks a method that builds a response of unknown size. It first waits for a fixed
	// amount of memory to be reserved.
	HoldsList
	// HoldsChunks marks a method that streams keys in chunks, such as RangeStream. Each call
	// reserves memory for the chunks that it is building and sending.
	HoldsChunks
	// HoldsEvents marks a method that creates watches and queues their events. Package watch counts
	// their memory against the tenant's budget.
	HoldsEvents
	// HoldsWaiter marks a method, such as Lock or Campaign, that can wait for other clients
	// indefinitely. Each call is also charged for the memory of the in-process etcd client that it
	// uses.
	HoldsWaiter
)

// Storage says which limit applies to the disk space that a method consumes on a tenant's members.
// The zero value is for methods that store nothing, or only state of a small, fixed size such as
// alarms.
type Storage uint8

const (
	// StoresData marks a method whose data counts toward the storage quota. The method's handler
	// must check the quota. A shard split is limited by the tenant's maximum number of shards
	// instead.
	StoresData Storage = iota + 1
	// StoresAuth marks a method that adds users, roles or permissions. Their total size is limited
	// in a tenant.
	StoresAuth
	// StoresSnapshot marks a method that keeps a copy of all data in a file for the duration of the
	// call.
	StoresSnapshot
)

// Audit says which calls of a method the audit log records. The zero value records none.
type Audit uint8

const (
	// AuditAll records every call.
	AuditAll Audit = iota + 1
	// AuditFailures records the calls that return an error.
	AuditFailures
	// AuditStart records a long-lived stream before its first response, and again if it fails.
	AuditStart
)

// AuditLine is the part of an audit log line that depends on the request. It must never contain a
// value or a password.
type AuditLine struct {
	// Target is what the request acts on. It defaults to the request's name, prefix or ID.
	Target string
	// Tenant is the name of the tenant that the call acts on. It defaults to the tenant that serves
	// the call.
	Tenant string
	// Omit keeps the request out of the audit log. Set it for a request that changes nothing.
	Omit bool
}
