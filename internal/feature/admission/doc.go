// Package admission checks a request for keys against permissions, alarms and rate limits. etcd's
// services use it, and so must every feature that reads or writes keys for a client.
package admission
