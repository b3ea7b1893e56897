// Package backup sends the content that volumes have at one moment, in the messages of capture.proto.
//
// The agent freezes the guest's file systems, the content of all volumes is fixed, and the agent thaws them. The
// pieces are sent afterwards. The guest never waits for the receiver, and a failure ends only the backup.
//
// Each volume gets a view, which depends on the process that writes its file:
//
//	writer            the content is fixed by                      changes since the parent
//	none              nothing: a write fails the backup            none, if the file is untouched
//	a block server    saving each block before it is overwritten   from that process
//	QEMU              the same, in QEMU                            from a dirty bitmap
//	any other         a reflink while the guest is paused          unknown
//
// Without reflinks, that pause lasts for a local copy, and the moment has the remedy. So the executor gives such a file a block
// server at the start of its VM, if it can. A directory is copied beforehand, and its changed files again during a pause.
// So is a share, but its failure skips only that share.
package backup
