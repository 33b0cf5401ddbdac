// Package durable writes small files atomically and durably. After a crash a file has either its
// old or its new content, and a completed write survives a power loss.
package durable
