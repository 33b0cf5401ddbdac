// Package protocheck detects fields in a message that this build does not know.
//
// If a replica applied an entry from a newer build and ignored one of its fields, it would diverge
// from the other replicas. Replicas therefore check first, and stop with an [UnknownFieldError] that tells the
// operator what to do.
//
// It must never guess. Any field that is not in the message's own descriptor is unknown, whatever
// it may mean.
package protocheck
