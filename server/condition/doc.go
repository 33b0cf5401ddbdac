// Package condition keeps released names compiling for external programs. The code is in
// internal/feature/health/node. Do not add anything to this package.
package condition
