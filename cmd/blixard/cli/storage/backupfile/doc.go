// Package backupfile writes and verifies the files that contain backups of VMs and clusters.
//
// A backup ends with a checksum. A command writes it to a File, verifies it by reading all of it, and only
// then gives it its name. So a backup that exists under its name is complete. On standard output, the
// backup of a VM gets its checksum only if all else has succeeded.
package backupfile
