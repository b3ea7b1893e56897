package agent

import (
	"cmp"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// lookupUser resolves USER[:GROUP] as the OCI image specification describes it (config.md, User), and adds groups.
// Numbers need no entry in /etc/passwd. Package os/user would keep the files' old content, or need a C library.
func lookupUser(root fs.FS, spec string, more []string) (credential *syscall.Credential, home string, err error) {
	name, group, _ := strings.Cut(spec, ":")
	name = cmp.Or(name, "0")
	user := findEntry(readEntries(root, "etc/passwd", 6), name)
	if user == nil {
		user = []string{"", "", name, "0", "", "/"}
	}
	uid, err := strconv.ParseUint(user[2], 10, 31)
	if err != nil {
		return nil, "", fmt.Errorf("the user %q is not in /etc/passwd", name)
	}
	groups := readEntries(root, "etc/group", 4)
	names := []string{cmp.Or(group, user[3])}
	for _, g := range groups {
		if group == "" && user[0] != "" && slices.Contains(strings.Split(g[3], ","), user[0]) {
			names = append(names, g[2])
		}
	}
	var gids []uint32
	for _, name := range append(names, more...) {
		if g := findEntry(groups, name); g != nil {
			name = g[2]
		}
		gid, err := strconv.ParseUint(name, 10, 31)
		if err != nil {
			return nil, "", fmt.Errorf("the group %q is not in /etc/group", name)
		}
		if !slices.Contains(gids, uint32(gid)) {
			gids = append(gids, uint32(gid))
		}
	}
	return &syscall.Credential{Uid: uint32(uid), Gid: gids[0], Groups: gids}, cmp.Or(user[5], "/"), nil
}

// readEntries returns the lines of /etc/passwd or /etc/group, each with at least the given number of fields.
func readEntries(root fs.FS, path string, fields int) (entries [][]string) {
	text, _ := fs.ReadFile(root, path) // an image needs neither file
	for line := range strings.Lines(string(text)) {
		if entry := strings.Split(strings.TrimSpace(line), ":"); len(entry) >= 3 {
			entries = append(entries, append(entry, make([]string, max(0, fields-len(entry)))...))
		}
	}
	return entries
}

// findEntry returns the first entry with a name or a number, or nil.
func findEntry(entries [][]string, name string) []string {
	for _, entry := range entries {
		if entry[0] == name || entry[2] == name {
			return entry
		}
	}
	return nil
}
