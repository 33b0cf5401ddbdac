// Package undotest keeps released names compiling for external programs. The code is in
// internal/feature/history/undotest. Do not add anything to this package.
package undotest
