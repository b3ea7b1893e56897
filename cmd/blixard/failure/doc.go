// Package failure turns errors into what users of the command line see: what failed, why, what
// to do next, and an exit code. Package cli/output prints them.
//
// A command that knows the remedy returns a [Failure]. It returns any other error as it is, and [AsFailure]
// derives the three lines and the exit code, for example from the code and the detail of an API error.
package failure
