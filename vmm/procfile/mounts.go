package procfile

import "strings"

// Mount is a line of /proc/PID/mountinfo: see proc_pid_mountinfo(5).
type Mount struct {
	// ID is the mnt_id in the fdinfo of the mount's files.
	ID string
	// Root is the directory of the file system that is mounted at Point.
	Root, Point  string
	Type, Source string
	// Options are those of the file system, and not of this mount.
	Options string
}

// ParseMounts parses the content of a file mountinfo, and skips incomplete lines.
func ParseMounts(content string) []Mount {
	var mounts []Mount
	for line := range strings.SplitSeq(content, "\n") {
		before, after, _ := strings.Cut(line, " - ")
		mount := strings.Split(before, " ") // ID PARENT DEVICE ROOT POINT ...
		system := strings.Split(after, " ") // TYPE SOURCE OPTIONS
		if len(mount) < 5 || len(system) < 3 {
			continue
		}

		mounts = append(mounts, Mount{
			ID:      mount[0],
			Root:    UnescapePath(mount[3]),
			Point:   UnescapePath(mount[4]),
			Type:    system[0],
			Source:  UnescapePath(system[1]),
			Options: system[2],
		})
	}
	return mounts
}

// UnescapePath decodes the four characters that the kernel escapes in the path of a mount. fstab(5) has the same form.
func UnescapePath(escaped string) string {
	return strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace(escaped)
}
