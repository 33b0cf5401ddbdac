// Package auth implements authentication and role-based access control (RBAC). It identifies the
// caller of a request (by token, or by the common name of a client certificate), checks what the
// user's roles permit, and verifies that the permissions still held when the request took effect.
//
// # What it owns
//
//   - [Rules] are the permissions of one version of the users and roles (package authstate,
//     replicated through the placement group), compiled on first use. Checks are pure: they take a
//     [Caller] and a request, and return etcd's error.
//   - [Service] identifies the caller of a request, runs the request under one version of the
//     rules, and runs it again if the rules have changed. It also carries out administrators'
//     changes. A small pool of workers hashes and compares passwords.
//
// # Guarantees
//
//  1. Once a change has returned, it applies to every linearizable request that starts afterward,
//     on any member. A request is checked against the rules that this member knows, and carries
//     their version ([Version]). That version is compared with the sequencer's: by package shard
//     when it gets the sequencer's response for the request, or by the sequencer itself for writes.
//     If they differ, the request is not executed and [Service.Run] checks it again. For requests
//     that go to no shard, [Service.Run] compares the versions itself when the caller asks it to.
//  2. A request is never denied because of outdated rules: before a denial, the version of the
//     rules is compared with the sequencer's.
//  3. Serializable reads and watches do not contact the sequencer. They are rejected if this
//     member's rules have lagged behind the sequencer's for [maxRulesAge].
//  4. While authentication is disabled, the cost per request is one pointer load.
//  5. Passwords, hashes, tokens and the token signing secret never appear in logs, errors or
//     metrics.
//
// Version 0 means that authentication is disabled. kvd's own requests are marked with [Exempt].
//
// # Without quorum
//
// A member that cannot reach the sequencer checks serializable reads, watches and the requests that
// are allowed without quorum (reqctx.AllowWithoutQuorum) against its own rules, as etcd does. A
// revocation that the member has missed does not apply to these requests, but the member has also
// missed the later writes. When quorum returns, package api holds back newer data until the rules
// are confirmed.
//
// Such a member also issues simple tokens. If the password has changed meanwhile, every member that
// has applied the change rejects the token. That is not true of JSON web tokens, so they need
// quorum.
//
// # Tokens
//
// Simple tokens are signed with a secret stored in the placement group, so every member accepts
// them immediately (docs/internals/design.md explains why). JSON web tokens are the same as etcd's.
//
// # What it must never do
//
// This package must never compare a password on a shard's or Raft's goroutine, and must never allow
// a request because the rules are unknown.
package auth
