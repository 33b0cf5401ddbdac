// Command run builds the simulator's test binary with its overlay, and runs seeds, each in a
// process of its own. The make targets in tests/simulation/simulate.mk call it from the root of the
// repository, and docs/internals/testing.md describes them.
package main
