package agent

import (
	"cmp"
	"fmt"
	"io/fs"
	"iter"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// The positions of the fields in /etc/passwd and /etc/group.
const (
	fieldName = 0 // in both files
	fieldID   = 2 // in both files

	fieldPrimaryGroup = 3
	fieldHome         = 5
	passwdFields      = 6

	fieldMembers = 3
	groupFields  = 4
)

// lookupUser resolves USER[:GROUP] as the OCI image specification describes it (config.md, User), and adds groups.
// Numbers need no entry in /etc/passwd. Package os/user would keep the files' old content, or need a C library.
func lookupUser(root fs.FS, spec string, extraGroups []string) (credential *syscall.Credential, home string, err error) {
	name, group, _ := strings.Cut(spec, ":")
	if name == "" {
		name = "0"
	}

	user := findEntry(readEntries(root, "etc/passwd", passwdFields), name)
	if user == nil {
		user = []string{fieldID: name, fieldPrimaryGroup: "0", fieldHome: "/"}
	}
	uid, err := parseID(user[fieldID])
	if err != nil {
		return nil, "", fmt.Errorf("the user %q is not in /etc/passwd", name)
	}

	// An explicit group replaces all groups of the user.
	groups := readEntries(root, "etc/group", groupFields)
	wanted := []string{group}
	if group == "" {
		wanted = groupsOfUser(groups, user)
	}
	gids, err := resolveGroups(groups, append(wanted, extraGroups...))
	if err != nil {
		return nil, "", err
	}

	credential = &syscall.Credential{Uid: uid, Gid: gids[0], Groups: gids}
	return credential, cmp.Or(user[fieldHome], "/"), nil
}

// These limit the work that the files of a container can cause.
const (
	maxGroups  = 1024
	maxEntries = 20_000
)

// groupsOfUser returns the ids of a user's primary group, and then of the groups that list the user as a member.
func groupsOfUser(groups table, user []string) []string {
	ids := []string{user[fieldPrimaryGroup]}
	if user[fieldName] == "" { // the user has no entry
		return ids
	}

	for group := range groups {
		isMember := strings.Contains(","+group[fieldMembers]+",", ","+user[fieldName]+",")
		if isMember && isNumber(group[fieldID]) && len(ids) < maxGroups {
			ids = append(ids, group[fieldID])
		}
	}
	return ids
}

// resolveGroups converts names and numbers of groups to ids, in the same order and without duplicates.
func resolveGroups(groups table, names []string) ([]uint32, error) {
	var gids []uint32
	for _, name := range names {
		number := name
		if !isNumber(name) {
			if group := findEntry(groups, name); group != nil {
				number = group[fieldID]
			}
		}
		gid, err := parseID(number)
		if err != nil {
			return nil, fmt.Errorf("the group %q is not in /etc/group", number)
		}

		if !slices.Contains(gids, gid) {
			gids = append(gids, gid)
		}
	}
	return gids, nil
}

// parseID parses the id of a user or a group, which must be below 2^31.
func parseID(text string) (uint32, error) {
	id, err := strconv.ParseUint(text, 10, 31)
	return uint32(id), err
}

// table has the fields of each entry of /etc/passwd or /etc/group. They are not stored, because a container could fill the
// memory of the agent with them.
type table = iter.Seq[[]string]

// readEntries returns the lines of /etc/passwd or /etc/group that have an id. Short lines are padded to minFields.
func readEntries(root fs.FS, path string, minFields int) table {
	content, _ := fs.ReadFile(root, path) // an image needs neither file
	text := string(content)

	return func(yield func([]string) bool) {
		lines := 0
		for line := range strings.Lines(text) {
			lines++
			if lines > maxEntries {
				return
			}

			entry := strings.SplitN(strings.TrimSpace(line), ":", minFields+1)
			if len(entry) <= fieldID {
				continue
			}
			for len(entry) < minFields {
				entry = append(entry, "")
			}
			if !yield(entry) {
				return
			}
		}
	}
}

func isNumber(text string) bool { return text != "" && strings.Trim(text, "0123456789") == "" }

// findEntry returns the first entry with a name or a number, or nil. A number never matches a name, or an image could
// turn the user 1000 into root.
func findEntry(entries table, nameOrID string) []string {
	field := fieldName
	if isNumber(nameOrID) {
		field = fieldID
	}

	for entry := range entries {
		if entry[field] == nameOrID {
			return entry
		}
	}
	return nil
}
