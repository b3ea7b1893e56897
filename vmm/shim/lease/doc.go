// Package lease implements lease pages: small files that a daemon extends and that shims map.
// [shim.Page] describes their content.
//
// Pages belong on tmpfs, so that a slow disk can't delay an extension. A page on a disk would still
// be safe, because its boot id is checked. All state is in the file, so a restarted daemon can
// continue with it.
//
// All times are CLOCK_BOOTTIME in ns, which advances while the host sleeps. Go's monotonic clock
// does not, so this package must not use it.
package lease
