package server

// Host has no exported methods, and no function returns one.
//
// Deprecated: Use [Member].
type Host struct{}

// Cluster has no exported methods, and no function returns one.
//
// Deprecated: Use [Member].
type Cluster struct{}
