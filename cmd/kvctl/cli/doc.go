// Package cli holds what all kvctl commands share: the root command with its global flags, the
// command's target, and the connection to it. The commands are in cmd/kvctl and in its packages
// whose names end in cmd.
//
// A target consists of endpoints, a tenant and credentials. The command from NewRoot resolves it
// once, before a subcommand runs. Flags take precedence over the KVCTL_* and ETCDCTL_* environment
// variables, and those over a context. A command must never read the variables or the contexts file
// to find its target.
//
// Most commands need only WithClient, WithFormat or WithAdmin, which connect, apply
// --command-timeout and convert errors. Long-running commands use Connect. Commands that query each
// endpoint use ClientConfig and AddCredentials. Guard, PrepareTarget, PrepareForEtcdctl, pinFlags
// and Redirect adapt etcdctl's commands, which create their own clients.
//
// With -w json, the root command turns every line of text on a command's standard output into JSON.
// A command whose result scripts need prints its own JSON instead, for example with Report.
//
// Operation adds a progress line to a command, and says what a timeout or Ctrl-C leaves behind.
//
// Commands never exit the process. They return an error, which can carry an exit code (errors.go).
// Most codes are etcdctl's, from its package cobrautl.
//
// This package also parses the arguments that several commands accept: keys, prefixes, limits,
// times, durations, backup targets and members. It accepts every key in the form in which package
// output prints it. Package clitest supports the tests of commands.
package cli
