package procfile

import (
	"fmt"
	"os"
	"strings"
)

// Mapping is a line of /proc/PID/maps: see proc_pid_maps(5).
type Mapping struct {
	Begin, End   uintptr
	Major, Minor uint32
	Inode        uint64
	Path         string
}

// ReadMappings returns the mappings of files in a file maps, or none if that can't be read.
func ReadMappings(path string) []Mapping {
	content, _ := os.ReadFile(path)

	var mappings []Mapping
	for line := range strings.SplitSeq(string(content), "\n") {
		// A line looks like "7f00-7f01 rw-s 00000000 fe:00 1234   /srv/db", and the path may contain spaces.
		numbers, file, isFile := strings.Cut(line, " /")
		if !isFile {
			continue
		}

		m := Mapping{Path: "/" + file}
		var rights, offset string
		if _, err := fmt.Sscanf(numbers, "%x-%x %s %s %x:%x %d", &m.Begin, &m.End, &rights, &offset, &m.Major, &m.Minor, &m.Inode); err == nil {
			mappings = append(mappings, m)
		}
	}
	return mappings
}
