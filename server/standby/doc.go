// Package standby keeps released names compiling for external programs. The code is in
// internal/feature/migrate/node. Do not add anything to this package.
package standby
