// Command manytenants measures what a thousand tenants cost three members: how long it takes to
// make one, memory, descriptors and CPU while they are idle, what a loud one does to a quiet one,
// and how soon all serve again after all members were killed. It fails if anything that was written
// is lost.
package main
