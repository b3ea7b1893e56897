// Package abi has the numbers and formats on which a guest, its host and the command line agree: signals, exit
// codes, the marks in a log, and the header of a kernel.
//
// A guest always runs Linux, and the command line may not. So no value here depends on the system that compiles it.
package abi

// Exit codes for a program that was not started, as in Docker.
const (
	ExitFailed        = 125
	ExitNotExecutable = 126
	ExitNotFound      = 127
)

// ContentName is the name of a user's file or directory in its disk or share. The root of a file system can't be a file.
const ContentName = "content"
