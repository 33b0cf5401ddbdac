// Package etcdfile reads and writes etcd's snapshot files: a bbolt database with the etcd v3
// schema, followed by its SHA-256.
//
// # Guarantees
//
//   - A Writer and a Stream produce files that stock etcd accepts (`etcdutl snapshot status` and
//     `restore`). They encode the pages themselves, because bbolt can only build a database in a
//     file of its own. Rows arrive in revision order, and each page is written once, so memory use
//     is one node per level of a tree. A Writer also holds the leases until it finishes. The tests
//     check the files with bbolt.
//   - A Reader accepts any input. It parses pages itself, checks every offset, and reads each page
//     at most once. No file can make it panic, loop, or use more memory than one path of pages and
//     one row. bbolt cannot guarantee this, because it maps the file and trusts it: a truncated
//     file crashes the process, and a page that points to itself causes an endless loop.
//   - A Reader validates every row, so a caller can check a file before it writes anything.
//
// # Format
//
// Bucket "key" has one row for each version of a key. The row's key is the revision, '_' and the
// sub-revision (8, 1 and 8 bytes, big-endian), followed by 't' for a deletion. Its value is an
// encoded mvccpb.KeyValue, which for a deletion contains only the key. The other buckets hold the
// rest of etcd's state; see schema.go.
//
// A row that deletes the empty key, which no client can use, only marks a revision. Such a row
// makes the file's revision match the store's when the store has assigned revisions that no write
// used.
package etcdfile
