// Package cli holds what all kvctl commands share: the root command with its global flags, the
// command's target, and the connection to it. Each feature has its commands in its own cli package,
// and cmd/kvctl assembles them.
//
// A target consists of endpoints, a tenant and credentials. The command from NewRoot resolves it
// once, before a subcommand runs. Flags take precedence over the KVCTL_* and ETCDCTL_* environment
// variables, and those over a context. A command must never read the variables or the contexts file
// to find its target.
//
// Most commands need only WithClient, WithFormat or WithAdmin, which connect, apply
// --command-timeout and convert errors. Long-running commands use Connect. Commands that query each
// endpoint use ClientConfig and AddCredentials. Guard, PrepareTarget, PrepareForEtcdctl, PinFlags
// and Redirect adapt etcdctl's commands, which create their own clients.
//
// Operation adds a progress line to a command, and says what a timeout or Ctrl-C leaves behind.
//
// The subpackages parse arguments (parse), format results (output), set exit codes (exitcode),
// diagnose unreachable endpoints (reach) and support tests (clitest).
//
// # MERGED internal cli contexts
//
// Package contexts reads and edits kvctl's contexts file. A context is a name for the endpoints of
// a cluster and the credentials for them. The file holds paths, and never a secret. Edits are
// atomic, and keep the comments and entries that they do not concern.
//
// # MERGED internal cli exitcode
//
// Package exitcode attaches kvctl's exit code to an error. Commands return such errors instead of
// exiting. Most codes are etcdctl's, from its package cobrautl.
//
// # MERGED internal cli reach
//
// Package reach checks whether endpoints accept connections, and explains why they do not. It must
// not use gRPC, because etcdctl's commands set gRPC's logger after the check.
//
// # MERGED internal cli yamlfile
//
// Package yamlfile reads the small, hand-written YAML files of kvctl. It accepts the encodings and
// line endings that text editors produce. It rejects unknown keys, so that a typo never drops a
// setting silently.
//
// # MERGED internal cli parse
//
// Package parse reads the arguments that several kvctl commands accept: keys, prefixes, times,
// limits and members. It accepts every key in the form in which package output prints it.
package cli
