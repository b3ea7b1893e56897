// Package failure turns errors into what users of the command line see: what failed, why, what
// to do next, and an exit code. Package cli/output prints them.
package failure
