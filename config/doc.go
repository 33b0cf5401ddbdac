// Package config turns the command line, the environment and the configuration file into one
// validated Config.
//
// It owns every kvd flag: its name, default, meaning and help text, and whether it has an effect.
// One table (option.go and the options_*.go files) defines the command line, the ETCD_* and KVD_*
// variables, the keys of --config-file, --help and docs/configuration.md, so they cannot drift
// apart. Names, defaults, value syntax and error texts match etcd's, so an existing etcd deployment
// can start kvd unchanged.
//
// # Guarantees
//
//   - All defaults are defined in Default. No other code makes up a value.
//   - Validate reports all problems at once. A Config that passes it can be started.
//   - Setting a flag that is accepted but has no effect produces exactly one Warning with the
//     reason. A flag that would be dangerous to ignore (discovery services) is an error instead.
//   - With --config-file, flags and environment variables are ignored, as in etcd. Without it, a
//     flag takes precedence over the environment, and setting both is an error.
//   - Every value records its source, and every problem in a file includes its line number.
//   - Text values are read exactly as written. Where the first release read a value differently and
//     stored data depends on it, both interpretations are kept (first_release.go).
//
// Parsing must never open a port or write to the data directory. SetupTLS and the Listen methods
// do, as their comments say. No argument, environment variable or file content may cause a panic.
package config
