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
package cli
