// Package record has the rules about single records of the state, and about single commands of the log.
//
// A function here gets the records that it needs as arguments, at most with a function that looks up a volume. A question
// that needs the whole state is a method of cluster.State instead. So servers, hosts, the API and the simulator can all ask
// the same questions: has this VM ended, do its disks tie it to its host, what does it reserve there?
//
// A stored record is immutable. Before a call that changes a record, the caller must clone it.
//
// The package does no I/O.
package record
