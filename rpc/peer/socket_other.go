//go:build !linux

package peer

// configureSocket does nothing, because nodes run only on Linux.
func configureSocket(int, lane) {}
