// Package lint enforces the repository rules that no general linter covers. The rules are tests,
// which `make lint` runs:
//
//   - Packages import each other only in layer order: cmd, server, api, router, watch, lease, then
//     auth, placement and shard side by side, then mvcc and multiraft, then the helpers in
//     internal, which import only each other and proto.
//   - Only multiraft imports Dragonboat.
//   - New exported API is under an internal directory or in a package meant for outside programs.
//   - Names kept for compatibility are marked as deprecated, declared in deprecated.go, and unused.
//   - Every package describes itself in doc.go.
//   - No test sleeps.
//   - No comment marks unfinished work, and comments wrap at 100 columns.
//   - No hand-written Go line has more than 160 columns.
//   - Docs and comments refer only to files and packages that exist.
//   - Every raft command is listed in its package's command table.
//   - No log line has the same key twice.
//   - Every dependency is listed in docs/dependencies.md.
//
// The package only reads source files. It uses no network, no build and no other kvd package.
package lint
