// Package lint enforces the repository rules that no general linter covers. The rules are tests,
// which `make lint` runs:
//
//   - Packages import each other only in layer order: commands, server, api, features, the store
//     (from router down to mvcc and multiraft), and the helpers in internal.
//   - Only multiraft imports Dragonboat.
//   - No code adds a go:linkname directive or uses go:norace.
//   - internal has at most ten folders.
//   - An optional interface has a compile-time check and a documented fallback.
//   - Every package describes itself in doc.go.
//   - No test sleeps, and every random test can be repeated from its seed.
//   - No comment marks unfinished work, and comments wrap at 100 columns.
//   - No hand-written Go line has more than 160 columns.
//   - Docs and comments refer only to files and packages that exist.
//   - Every raft command is listed in its package's command table.
//   - No log line has the same key twice.
//   - Every dependency is listed in docs/internals/dependencies.md.
//
// The package only reads source files. It uses no network, no build and no other kvd package.
package lint
