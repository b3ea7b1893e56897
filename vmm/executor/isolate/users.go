package isolate

import (
	"errors"
	"fmt"
	"io/fs"
	"os/user"
	"path/filepath"
	"regexp"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
)

// A root daemon runs the hypervisor of each image VM as a dedicated user. Access is
// divided like this:
//
//	the daemon (root)        the VM's user                     the group of all VMs
//	RUN/v/<uid>/             RUN/v/<uid>/h/                    traverses directories
//	  lock shim.* *.json       the hypervisor's own sockets    reads kernels, initrds and
//	  qmp con agent -> h/...   its disks and logs              read-only volumes
//
// The hypervisor gets a separate directory, because write access to the run directory would let it
// replace the shim's files. Symlinks keep the sockets at their usual paths.
// The daemon does not trust those sockets: see driver.DialHypervisor.
//
// An instance's user is in its record. Root can adopt and stop instances both with and without a
// user.

// Users allocates user ids for hypervisors. If nil, hypervisors run as the daemon's user.
type Users struct {
	first, last uint32
	gid         uint32
	kvmGroup    []uint32 // the group that may open /dev/kvm
	text        string

	mu       sync.Mutex
	assigned map[string]uint32 // by the VM's uid
	// mayOwnFiles holds the ids that owned files at the last scan, or were allocated since.
	mayOwnFiles map[uint32]bool
	// scanOwners returns the users that own anything in the data directory.
	scanOwners func() (map[uint32]bool, error)
}

const (
	// AutoUsers selects a default range of users, where the host can use them.
	AutoUsers = "auto"
	// defaultUsers are above the subordinate ids of users and the ids of systemd's containers.
	defaultUsers = "1900000000-1900009999"
	// NoUsers makes hypervisors run as the daemon's user.
	NoUsers = "none"

	kvmDevice = "/dev/kvm"
	tunDevice = "/dev/net/tun"
)

var userRange = regexp.MustCompile(`^([0-9]+)-([0-9]+)$`)

// NewUsers returns the users for text, which is FIRST-LAST, AutoUsers or the name of one user. A new VM
// gets a user that owns nothing below dataDir.
func NewUsers(text, dataDir string) (*Users, error) {
	u, err := parseUsers(text)
	if err != nil {
		return nil, err
	}
	u.scanOwners = func() (map[uint32]bool, error) { return ownersIn(dataDir) }
	u.kvmGroup = findKVMGroup()
	return u, nil
}

// findKVMGroup returns the group that may open /dev/kvm, or nil if there is none besides root's.
func findKVMGroup() []uint32 {
	var stat unix.Stat_t
	if err := unix.Stat(kvmDevice, &stat); err != nil {
		return nil
	}

	const groupReadWrite = 0o060
	if stat.Mode&groupReadWrite != groupReadWrite || stat.Gid == 0 {
		return nil
	}
	return []uint32{stat.Gid}
}

// contains reports whether a user id is in the range.
func (u *Users) contains(id uint32) bool { return u.first <= id && id <= u.last }

// String returns the range or the name of the users.
func (u *Users) String() string { return u.text }

// parseUsers reads FIRST-LAST, or the name of one user. The group is FIRST, or the
// user's own.
func parseUsers(text string) (*Users, error) {
	if text == AutoUsers {
		text = defaultUsers
	}
	if match := userRange.FindStringSubmatch(text); match != nil {
		return usersOfRange(text, match[1], match[2])
	}

	account, err := user.Lookup(text)
	if err != nil {
		return nil, fmt.Errorf("users of VMs: %w: create the user, or use a range of ids (200000-200999)", err)
	}
	return usersOfAccount(text, account)
}

// CheckRange returns an error if text has the form FIRST-LAST, and is not a usable range. It looks up no name.
func CheckRange(text string) error {
	match := userRange.FindStringSubmatch(text)
	if match == nil {
		return nil
	}
	_, err := usersOfRange(text, match[1], match[2])
	return err
}

// usersOfRange returns the users from firstText to lastText. text is the whole range.
func usersOfRange(text, firstText, lastText string) (*Users, error) {
	const maxID = 1<<32 - 3 // the two highest ids are reserved

	first, firstErr := strconv.ParseUint(firstText, 10, 32)
	last, lastErr := strconv.ParseUint(lastText, 10, 32)
	areNumbers := firstErr == nil && lastErr == nil
	isRange := 0 < first && first <= last && last <= maxID
	if !areNumbers || !isRange {
		return nil, fmt.Errorf("%q is not a range of user ids: write FIRST-LAST, such as 200000-200999, with ids that no user has", text)
	}

	return &Users{
		first:    uint32(first),
		last:     uint32(last),
		gid:      uint32(first),
		text:     text,
		assigned: map[string]uint32{},
	}, nil
}

// usersOfAccount returns a range that has only the user of an account, which was looked up by name.
func usersOfAccount(name string, account *user.User) (*Users, error) {
	uid, err := strconv.ParseUint(account.Uid, 10, 32)
	if err != nil {
		return nil, fmt.Errorf("users of VMs: %s can't be used, because its user id %q is not valid", name, account.Uid)
	}
	gid, err := strconv.ParseUint(account.Gid, 10, 32)
	if err != nil {
		return nil, fmt.Errorf("users of VMs: %s can't be used, because its group id %q is not valid", name, account.Gid)
	}
	if uid == 0 {
		return nil, fmt.Errorf("users of VMs: %s can't be used, because it is root", name)
	}

	return &Users{
		first:    uint32(uid),
		last:     uint32(uid),
		gid:      uint32(gid),
		text:     name,
		assigned: map[string]uint32{},
	}, nil
}

// Last returns the user that a VM gets only when no other is free.
func (u *Users) Last() shim.User { return shim.User{UID: u.last, GID: u.gid, Groups: u.kvmGroup} }

// Assign returns a VM's user. The VM keeps its previous user if that is in the range, and
// otherwise gets one from pickID.
func (u *Users) Assign(uid string, previous *shim.User) (*shim.User, error) {
	u.mu.Lock()
	defer u.mu.Unlock()

	if previous != nil && u.contains(previous.UID) {
		u.assigned[uid] = previous.UID
	}
	if _, ok := u.assigned[uid]; !ok {
		id, err := u.pickID()
		if err != nil {
			return nil, err
		}
		u.assigned[uid] = id
	}
	return &shim.User{UID: u.assigned[uid], GID: u.gid, Groups: u.kvmGroup}, nil
}

// pickID returns an id that no VM uses and that owns no files, so the new VM cannot read old data.
// If the range is exhausted, it returns the id that the fewest VMs share.
func (u *Users) pickID() (uint32, error) {
	used := map[uint32]int{}
	for _, id := range u.assigned {
		used[id]++
	}

	// A scan walks the whole data directory, so the previous result is tried first. The last id
	// is left out, because only a new scan can show that no other id is free.
	if u.mayOwnFiles != nil {
		if id, ok := u.claimFreeID(used, u.last-1); ok {
			return id, nil
		}
	}

	owners, err := u.scanOwners()
	if err != nil {
		return 0, fmt.Errorf("find a user id that owns no files: %w", err)
	}
	if owners == nil {
		owners = map[uint32]bool{}
	}
	u.mayOwnFiles = owners
	if id, ok := u.claimFreeID(used, u.last); ok {
		return id, nil
	}

	return u.leastSharedID(used)
}

// claimFreeID allocates the lowest id, up to and including last, that has neither a VM nor files.
func (u *Users) claimFreeID(used map[uint32]int, last uint32) (uint32, bool) {
	for id := u.first; id <= last; id++ {
		if used[id] == 0 && !u.mayOwnFiles[id] {
			u.mayOwnFiles[id] = true
			return id, true
		}
	}
	return 0, false
}

// leastSharedID returns the id with the fewest VMs. Ids without a VM are skipped, because they own old files.
func (u *Users) leastSharedID(used map[uint32]int) (uint32, error) {
	var best uint32
	found := false
	for id := u.first; id <= u.last; id++ {
		if used[id] == 0 {
			continue
		}
		if !found || used[id] < used[best] {
			best = id
			found = true
		}
	}

	if !found {
		return 0, fmt.Errorf("each user id of --vm-users %s owns files in the data directory: use a larger range", u.text)
	}
	return best, nil
}

// ownersIn returns the users that own anything below dir.
func ownersIn(dir string) (map[uint32]bool, error) {
	owners := map[uint32]bool{}
	visit := func(path string, _ fs.DirEntry, walkErr error) error {
		if walkErr != nil {
			return ignoreRemoved(walkErr)
		}

		var stat unix.Stat_t
		if err := unix.Lstat(path, &stat); err != nil {
			return ignoreRemoved(err)
		}
		owners[stat.Uid] = true
		return nil
	}

	err := filepath.WalkDir(dir, visit)
	return owners, err
}

// ignoreRemoved returns nil for the error of a file that was removed during a walk, and otherwise err.
func ignoreRemoved(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// Release frees a removed VM's user. The receiver may be nil.
func (u *Users) Release(uid string) {
	if u == nil {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.assigned, uid)
}
