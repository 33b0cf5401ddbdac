// Package whole simulates complete kvd members in one process, in virtual time. A random seed
// determines the whole run.
//
// The members run real code: package server, Dragonboat, Pebble and gRPC. This package simulates
// the operating system below them. A [World] has the virtual clock and the [Network]. Each
// [Machine] has a disk (package disk), its own clocks and at most one running member. A test can
// kill, pause or slow down that member. The tests that use this package are in tests/simulation,
// and docs/internals/testing.md explains how to run them.
//
// The test binary must be built with package overlay and the build tag "simulation". It must run
// with GOMAXPROCS=1 and GOGC=off. Each process runs one seed. The same binary and seed produce the
// same run, as long as these rules hold:
//
//   - A member gets no input from the real machine. This package handles all its system calls.
//   - Memory is allocated only at times that the seed determines, because the iteration order of a
//     map with pointer keys depends on heap addresses.
//
// This package and its tests need no locks, because the simulator switches goroutines only when
// they block.
//
// All members share the package-level variables of the process. A killed member's goroutines never
// end and its memory is never freed, so keep simulations short.
package whole
