// Package cmdclient connects a command to its cluster, and waits for the command's changes.
//
// Open finds the servers and the credentials in the flags, the environment or the current context.
// Without any of these, it uses the node of this machine, which a NodeFinder may start.
//
// A client has two contexts. Context ends with the time limit, and is for calls. CommandContext ends only
// with an interruption, and is for streams. A command may extend the default limit, but not --timeout.
// RestartTimeout overrides both, for example to undo a failed change.
//
// A change has a request id, so the cluster executes it at most once (RunChange). A command with several
// names requests all changes, waits for all of them, and prints one table (ChangeAll). So the changes
// run in parallel, and a failure affects only its own name.
package cmdclient
