// Package client groups the packages behind `kvctl migrate` and `kvd proxy`. They migrate a live
// etcd or kvd cluster to another cluster while its clients keep running, and use only the client
// API of both clusters. The server does not import them.
package client
