// Package insight keeps released names compiling for external programs. The code is in
// internal/feature/diagnostics/node. Do not add anything to this package.
package insight
