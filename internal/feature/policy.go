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
	// Describe may adjust the audit line of a request. For a stream, req is the first message, or
	// nil if none was received.
	Describe func(req any, line *AuditLine)
}

// Permission decides who may call a method while authentication is enabled.
type Permission struct {
	// Check returns an error if the caller is not permitted. For a stream, req is nil.
	Check func(c *auth.Caller, req any) error
	// Confirm makes the server confirm with the sequencer that its users and roles are current.
	// Set it unless the handler contacts the sequencer anyway, or reveals nothing confidential.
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
	// Metered unary methods wait for the limit, and are charged for request and response.
	Metered Cost = iota + 1
	// ByHandler methods read or write keys. Their handlers apply all rate limits, using package
	// admission.
	ByHandler
	// Paced streams are slowed down to the limit, message by message.
	Paced
	// Essential unary methods are charged but never wait. A client needs them to log in, to
	// diagnose an exhausted limit, or to free space.
	Essential
	// Free methods keep leases and connections alive, with messages of a small, fixed size. The
	// host cluster's own methods are free too, because no tenant serves them.
	Free
)

// Memory says which memory a method occupies. Every call of a tenant is charged for itself, for
// its request, and for its response until the response is written. The zero value needs no more.
type Memory uint8

const (
	// HoldsKeys has large requests, which wait for memory. Its response reserves memory while the
	// keys are read.
	HoldsKeys Memory = iota + 1
	// HoldsList builds a response of unknown size, and waits for a fixed reservation first.
	HoldsList
	// HoldsChunks streams keys, and reserves memory for the chunks in flight.
	HoldsChunks
	// HoldsEvents has watches and queued events, which package watch charges.
	HoldsEvents
	// HoldsWaiter can wait for other clients indefinitely, with an internal client of its own.
	HoldsWaiter
)

// Storage says what bounds the disk space that a method makes a tenant's members use. The zero
// value stores nothing, or only state of a small, fixed size such as alarms.
type Storage uint8

const (
	// StoresData counts toward the quota, which the handler checks. The limit of shards bounds
	// splits.
	StoresData Storage = iota + 1
	// StoresAuth adds users, roles or permissions, whose total size is limited in a tenant.
	StoresAuth
	// StoresSnapshot keeps a copy of all data in a file while the call lasts.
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
	// Tenant defaults to the tenant that serves the call.
	Tenant string
	// Omit suppresses the line, for a request that changes nothing.
	Omit bool
}
