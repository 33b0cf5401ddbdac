// Package textutil parses sizes that people type, such as 2GiB or 1.5 MB, and rejects ambiguous
// ones.
//
// # MERGED internal base printable
//
// Package printable escapes users' text, so that it can neither break a line nor control a
// terminal.
//
// # MERGED internal base suggest
//
// Package suggest builds the commands that kvd and kvctl suggest.
//
// An operator's shell usually points at the host cluster. A command that is suggested for a tenant
// must therefore name the tenant, or pasting it would change the host cluster.
//
// # MERGED internal base textfile
//
// Package textfile helps to read the files that people write by hand. It accepts the encodings that
// text editors produce, and names the mistakes that come from copying and pasting YAML.
package textutil
