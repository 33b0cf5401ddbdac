// Package procedure holds the multi-step operations that kvctl runs against clusters: backup and
// rebuild (recovery), applying tenant definitions (provision) and migration (migrate).
//
// They are libraries so that the simulator can run and interrupt them. The commands only parse
// flags and print.
package procedure
