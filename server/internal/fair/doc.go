// Package fair keeps a loud tenant from making the others wait.
//
// What a request waits for on a busy host is processors, behind the requests of whoever has most of
// them under way. So while goroutines wait for processors, and more than one cluster of the host is
// in use, each tenant may have only so many requests under way there: the width. It is halved while
// they wait and grows slowly when they do not, so a loud tenant gets what is left. Its further
// requests stand in its own line, in the order of their coming.
//
// Weights at each queue of a host were the other way. But processors are handed out by Go and by
// the kernel, which know no tenants.
//
// # What it must never do
//
// Hold up a tenant that has few requests under way, or many for a moment only, or one that is alone
// on its host. Let slow requests stop a line: one that has taken two steps does not count any more.
// Run while nobody is loud.
package fair
