package procfile

import "strings"

// Mount is a line of /proc/PID/mountinfo: see proc_pid_mountinfo(5).
type Mount struct {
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
			Root:    unescapePath(mount[3]),
			Point:   unescapePath(mount[4]),
			Type:    system[0],
			Source:  system[1],
			Options: system[2],
		})
	}
	return mounts
}

// unescapePath decodes the four characters that the kernel escapes in the path of a mount.
func unescapePath(escaped string) string {
	return strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace(escaped)
}
