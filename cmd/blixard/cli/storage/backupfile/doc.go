// Package backupfile writes and verifies the file of 'blixard cluster save-state'.
//
// A backup ends with a checksum. A command writes it to a File, verifies it by reading all of it, and only
// then gives it its name. So a backup that exists under its name is complete.
//
// Recovery sheets, profiles and the report of 'blixard cluster check' are also written to a File, but are not verified.
package backupfile
