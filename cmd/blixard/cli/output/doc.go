// Package output prints the results, errors, progress and questions of a command.
//
// A result is a message of the API and a Table, and -o selects which of them a Terminal prints. Results go
// to standard output, and all else to standard error.
//
// Text from guests and other users is not trusted. Tables and OneLine remove control characters, and
// FilterEscapes passes only harmless escape sequences.
package output
