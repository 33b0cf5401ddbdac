// Package output formats keys, sizes, times and messages in the same way for all kvctl commands.
// Text from a server must pass through OneLine or FormatKey, so that it cannot control the
// terminal.
package output
