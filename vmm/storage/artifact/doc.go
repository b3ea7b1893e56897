// Package artifact keeps kernels, initrds and disks in a directory, each named by the SHA-256 of
// its bytes.
//
// # The model
//
//	DIR/sha256/ab/ab12...   one artifact, read-only, whole
//
// A file gets its final name only after it was hashed and synced. So a crash leaves incomplete
// files only under temporary names, which Open removes.
//
// # Verification
//
// Put hashes every byte that it writes. A process hashes a stored artifact again at its first use,
// and whenever its size, inode or change time differs. This detects changes by other programs, and
// damage while the machine was off. Silent damage while the process runs is left to the checksums
// of the file system. A damaged artifact is removed, and the caller gets ErrCorrupt.
//
// Hashing a large image takes seconds, so the daemon changes owners and modes only through ChangeAccess.
package artifact
