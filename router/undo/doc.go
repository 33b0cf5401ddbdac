// Package undo keeps released names compiling for external programs. The code is in
// internal/feature/history/node. Do not add anything to this package.
package undo
