// Package keysample samples the keys of a shard's requests, and finds the keys at which a split
// would divide the load.
//
// A split key must divide the older and the newer half of the sample alike. That excludes ascending
// keys, whose load would all go to one side. Few requests may cross it, because they would become
// cross-shard requests.
//
// A sample holds at most 512 requests, with two keys of up to 2 KiB each.
package keysample
