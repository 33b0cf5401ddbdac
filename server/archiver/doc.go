// Package archiver keeps released names compiling for external programs. The code is in
// internal/feature/backup/node. Do not add anything to this package.
package archiver
