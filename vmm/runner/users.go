package runner

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimproc"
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
// replace the shim's files. Symlinks keep the sockets at their usual paths, also for older daemons.
// The daemon does not trust those sockets: see meet.go.
//
// An instance's user is in its record. Root can adopt and stop instances both with and without a
// user.

// users allocates user ids for hypervisors. If nil, hypervisors run as the daemon's user.
type users struct {
	first, last uint32
	gid         uint32
	kvm         []uint32 // the group that may open /dev/kvm
	text        string

	mu       sync.Mutex
	assigned map[string]uint32 // by the VM's uid
	// mayOwnFiles holds the ids that owned files at the last scan, or were allocated since.
	mayOwnFiles map[uint32]bool
	// scanOwners returns the users that own anything in the data directory.
	scanOwners func() (map[uint32]bool, error)
}

// hypervisorDir is the only directory in a VM's run directory that the hypervisor's user can write.
const hypervisorDir = "h"

// hypervisorSockets are the sockets that hypervisors listen on.
var hypervisorSockets = []string{qmpSocket, consoleSocket, agentSocket, incomingSocket, diskSocket, apiSocket}

const (
	// AutoUsers is the value of Config.Users that selects defaultUsers where they work.
	AutoUsers = "auto"
	// defaultUsers are above the subordinate ids of users and the ids of systemd's containers.
	defaultUsers = "1900000000-1900009999"
	noUsers      = "none"

	kvmDevice = "/dev/kvm"
	tunDevice = "/dev/net/tun"
)

var rangeOfUsers = regexp.MustCompile(`^([0-9]+)-([0-9]+)$`)

// parseUsers reads FIRST-LAST, or the name of one user. The group is FIRST, or the
// user's own.
func parseUsers(text string) (*users, error) {
	if text == AutoUsers {
		text = defaultUsers
	}
	u := &users{text: text, assigned: map[string]uint32{}, scanOwners: func() (map[uint32]bool, error) { return nil, nil }}
	if m := rangeOfUsers.FindStringSubmatch(text); m != nil {
		first, err1 := strconv.ParseUint(m[1], 10, 32)
		last, err2 := strconv.ParseUint(m[2], 10, 32)
		// The two highest ids are reserved.
		if errors.Join(err1, err2) != nil || first == 0 || last < first || last > 1<<32-3 {
			return nil, fmt.Errorf("%q is not a range of user ids: write FIRST-LAST, such as 200000-200999, with ids that no user has", text)
		}
		u.first, u.last, u.gid = uint32(first), uint32(last), uint32(first)
		return u, nil
	}
	found, err := user.Lookup(text)
	if err != nil {
		return nil, fmt.Errorf("users of VMs: %w: create the user, or use a range of ids (200000-200999)", err)
	}
	uid, err1 := strconv.ParseUint(found.Uid, 10, 32)
	gid, err2 := strconv.ParseUint(found.Gid, 10, 32)
	if err := errors.Join(err1, err2); err != nil || uid == 0 {
		return nil, fmt.Errorf("users of VMs: %s can't be used, because it is root", text)
	}
	u.first, u.last, u.gid = uint32(uid), uint32(uid), uint32(gid)
	return u, nil
}

// findUsers sets h.users from the configuration, or returns why hypervisors run as the daemon's
// user.
func (h *Host) findUsers() (why string, err error) {
	switch {
	case h.cfg.Users == "" || h.cfg.Users == noUsers:
		return "hypervisors run as the user of the daemon (--vm-users none)", nil
	case os.Geteuid() != 0 && h.cfg.Users == AutoUsers:
		return "hypervisors run as the user of the daemon, because only root can change the user", nil
	case os.Geteuid() != 0:
		return "", errors.New("--vm-users: only root can run VMs as other users; remove it, or start the daemon as root")
	}
	if h.users, err = parseUsers(h.cfg.Users); err != nil {
		return "", err
	}
	h.users.scanOwners = func() (map[uint32]bool, error) { return ownersIn(h.cfg.StateDir) }
	var st unix.Stat_t
	if err := unix.Stat(kvmDevice, &st); err == nil && st.Mode&0o060 == 0o060 && st.Gid != 0 {
		h.users.kvm = []uint32{st.Gid}
	}
	if err = h.checkUsers(); err == nil {
		return "", nil
	}
	if h.cfg.Users != AutoUsers {
		return "", fmt.Errorf("--vm-users: %w", err)
	}
	h.users = nil
	h.cfg.Log.Warn("hypervisors run as root", "why", err)
	return "hypervisors run as root: " + err.Error(), nil
}

// checkUsers returns why hypervisors can't run as h.users, as in some containers.
func (h *Host) checkUsers() error {
	f, err := os.CreateTemp(h.paths.trashDir(), "user")
	if err == nil { // a full disk must not decide this
		if err := errors.Join(os.Remove(f.Name()), f.Chown(int(h.users.last), int(h.users.gid)), f.Close()); err != nil {
			return fmt.Errorf("the users %s can't own files here: %w", h.users.text, err)
		}
	}
	if h.hasPIDNamespaces {
		return nil
	}
	if u := h.withAccess(h.users.lastUser(), "", h.links.Able() == nil); shimproc.NeedsMounts(u) {
		return fmt.Errorf("other users can't open %s, and the daemon can't create namespaces", strings.Join(append(u.Paths, u.Devices...), ", "))
	}
	return nil
}

// lastUser returns the user that VMs get last.
func (u *users) lastUser() shim.User { return shim.User{UID: u.last, GID: u.gid, Groups: u.kvm} }

// withAccess returns u with the paths and devices that its hypervisor needs, and can't open.
func (h *Host) withAccess(u shim.User, program string, taps bool) *shim.User {
	paths := []string{filepath.Dir(h.cfg.StateDir), h.cfg.RunRoot}
	if real, err := filepath.EvalSymlinks(program); err == nil && program != "" {
		paths = append(paths, program, filepath.Join(real, "../../share/qemu"), filepath.Join(real, "../../lib"))
	}
	for _, path := range paths {
		if real, err := filepath.EvalSymlinks(path); err == nil && (hasClosedParent(path, &u) || hasClosedParent(real, &u)) {
			u.Paths = append(u.Paths, path)
		}
	}
	if h.hasKVM && shimproc.Denies(kvmDevice, &u, unix.R_OK|unix.W_OK) {
		u.Devices = append(u.Devices, kvmDevice)
	}
	if taps && shimproc.Denies(tunDevice, &u, unix.R_OK|unix.W_OK) {
		u.Devices = append(u.Devices, tunDevice)
	}
	return &u
}

func hasClosedParent(path string, u *shim.User) bool {
	dir := filepath.Dir(path)
	return dir != path && (shimproc.Denies(dir, u, unix.X_OK) || hasClosedParent(dir, u))
}

// assignUser returns a VM's user. The VM keeps its previous user if that is in the range, and
// otherwise gets one from pickID.
func (u *users) assignUser(uid string, had *shim.User) (*shim.User, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if had != nil && had.UID >= u.first && had.UID <= u.last {
		u.assigned[uid] = had.UID
	}
	if _, ok := u.assigned[uid]; !ok {
		id, err := u.pickID()
		if err != nil {
			return nil, err
		}
		u.assigned[uid] = id
	}
	return &shim.User{UID: u.assigned[uid], GID: u.gid, Groups: u.kvm}, nil
}

// pickID returns an id that no VM uses and that owns no files, so the new VM cannot read old data.
// If the range is exhausted, it returns the id that the fewest VMs share.
func (u *users) pickID() (uint32, error) {
	used := map[uint32]int{}
	for _, id := range u.assigned {
		used[id]++
	}
	for looked := false; ; looked = true {
		if u.mayOwnFiles != nil {
			for id := u.first; id <= u.last; id++ {
				if used[id] == 0 && !u.mayOwnFiles[id] {
					u.mayOwnFiles[id] = true
					return id, nil
				}
			}
		}
		if looked {
			break
		}
		spent, err := u.scanOwners()
		if err != nil {
			return 0, fmt.Errorf("find a user id that owns no files: %w", err)
		}
		if u.mayOwnFiles = spent; spent == nil {
			u.mayOwnFiles = map[uint32]bool{}
		}
	}
	best, found := uint32(0), false
	for id := u.first; id <= u.last; id++ {
		if used[id] > 0 && (!found || used[id] < used[best]) {
			best, found = id, true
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
	return owners, filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		var st unix.Stat_t
		if err == nil {
			err = unix.Lstat(path, &st)
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil // removed during the walk
		}
		owners[st.Uid] = true
		return err
	})
}

func (u *users) releaseUser(uid string) {
	if u == nil {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.assigned, uid)
}

// userFor returns the user for an assignment's hypervisor, or nil if it gets no dedicated user. Nix
// VMs have the microvm user, plain programs run as the daemon, and PCI passthrough needs root.
func (v *vm) userFor(a *logv1.Assignment, had *shim.User) (*shim.User, error) {
	if v.h.users == nil || a.GetSpec().GetImage() == nil || len(a.GetSpec().GetDevices()) > 0 {
		return nil, nil
	}
	return v.h.users.assignUser(v.uid, had)
}

// placeWithUser returns the instance's paths, together with its user.
func (v *vm) placeWithUser() place {
	p := v.paths
	p.user = v.rec.User
	return p
}

// socketPath returns where a hypervisor that is about to start must create a socket.
func (p place) socketPath(name string) string {
	if p.user == nil {
		return filepath.Join(p.run, name)
	}
	return filepath.Join(p.run, hypervisorDir, name)
}

// liveSocketPath is socketPath for a running hypervisor, and does not need p.user.
func (p place) liveSocketPath(name string) string {
	if _, err := os.Lstat(filepath.Join(p.run, hypervisorDir)); err == nil {
		return filepath.Join(p.run, hypervisorDir, name)
	}
	return filepath.Join(p.run, name)
}

// workLink is a symlink from the run directory to a Nix hypervisor's working directory, which
// contains its sockets.
const workLink = "w"

// outgoingPath returns the socket on which the daemon accepts the hypervisor's migration stream.
func (p place) outgoingPath() string {
	if pathExists(filepath.Join(p.run, workLink)) {
		return filepath.Join(p.run, workLink, outgoingSocket)
	}
	return filepath.Join(p.run, outgoingSocket)
}

// grantSocket lets the hypervisor connect to a socket of the daemon.
func (p place) grantSocket(socket string) error { return p.chownToHypervisor(socket, unix.S_IFSOCK) }

// grantDir lets the hypervisor write to a directory of the daemon.
func (p place) grantDir(dir string) error { return p.chownToHypervisor(dir, unix.S_IFDIR) }

// chownToHypervisor makes the running hypervisor's user the owner of path, which must have the file
// type kind.
func (p place) chownToHypervisor(path string, kind uint32) error {
	st, err := os.Stat(filepath.Join(p.run, hypervisorDir))
	if errors.Is(err, os.ErrNotExist) {
		st, err = os.Stat(filepath.Join(p.run, workLink))
	}
	if errors.Is(err, os.ErrNotExist) {
		return nil // the hypervisor runs as the daemon's user
	}
	if err != nil {
		return err
	}
	owner := st.Sys().(*syscall.Stat_t)
	// The hypervisor may be able to replace path. So follow no symlink, and check and chown the same
	// descriptor.
	f, err := unix.Open(path, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return &fs.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(f)
	var is unix.Stat_t
	if err := unix.Fstat(f, &is); err != nil || is.Mode&unix.S_IFMT != kind {
		return fmt.Errorf("%s does not have the expected file type (%v)", path, err)
	}
	return unix.Fchownat(f, "", int(owner.Uid), int(owner.Gid), unix.AT_EMPTY_PATH)
}

// grantFileAccess sets owners and modes before a start, so that an unprivileged hypervisor can use
// its VM's files and no others:
//   - The VM's user owns a new socket directory, the disks, the writable volumes and the generated
//     boot files.
//   - The group of all VMs can read artifacts, read-only volumes and the snapshot to restore.
//   - The group can traverse the directories above these files.
//
// For a VM without a dedicated user, the function only removes the socket directory and jail of the
// previous attempt. reclaimDisks takes the disks back after the exit.
func (v *vm) grantFileAccess(a vmm.Action, jailed bool) error {
	p := v.placeWithUser()
	own := filepath.Join(p.run, hypervisorDir)
	if err := errors.Join(os.RemoveAll(own), p.resetJail(jailed)); err != nil {
		return err
	}
	if p.user == nil {
		return nil
	}
	// The hypervisor creates its sockets here, and the daemon finds them through symlinks.
	if err := errors.Join(os.Mkdir(own, 0o700), os.Lchown(own, int(p.user.UID), int(p.user.GID))); err != nil {
		return err
	}
	for _, name := range hypervisorSockets {
		path := filepath.Join(p.run, name)
		if err := removeStale(p.run, name); err != nil {
			return err
		}
		if err := os.Symlink(filepath.Join(hypervisorDir, name), path); err != nil {
			return err
		}
	}
	// Private files. The directories stay with root, so the hypervisor cannot replace a file with a
	// symlink.
	files, err := filepath.Glob(filepath.Join(p.state, "disks", "*.raw"))
	if err != nil {
		return err
	}
	for _, name := range []string{filepath.Join(p.run, configFile), filepath.Join(p.run, qemuConfig), filepath.Join(p.state, kernelFile), filepath.Join(p.state, programFile)} {
		if pathExists(name) {
			files = append(files, name)
		}
	}
	var shared []string
	for _, o := range volumesOf(a.Assignment) {
		if o.Writes {
			files = append(files, v.h.volumes.diskOf(o.Volume))
		} else {
			shared = append(shared, v.h.volumes.diskOf(o.Volume))
		}
	}
	// Read-only files, which other VMs may also use.
	image := a.Assignment.GetSpec().GetImage()
	for _, artifact := range []*logv1.Artifact{image.GetKernel(), image.GetInitrd(), vmspec.RootOf(image).GetSource()} {
		if artifact == nil {
			continue
		}
		path, err := v.h.cfg.Store.Path(v.h.ctx, artifact.Digest)
		if err != nil {
			return err
		}
		shared = append(shared, path)
	}
	if a.Restore.GetMemory() {
		saved, err := filepath.Glob(filepath.Join(v.h.paths.snapshotOf(a.Restore.Uid), vmFolder, "*"))
		if err != nil {
			return err
		}
		shared = append(shared, saved...)
		if machine := filepath.Join(p.run, restoreDir, cloudConfig); pathExists(machine) {
			files = append(files, machine)
		}
	}
	for _, f := range files {
		if err := errors.Join(setOwnerAndMode(f, p.user.UID, p.user.GID, 0o600), v.h.allowTraversal(p.user.GID, f)); err != nil {
			return err
		}
	}
	for _, f := range shared {
		if err := errors.Join(setOwnerAndMode(f, 0, p.user.GID, 0o440), v.h.allowTraversal(p.user.GID, f)); err != nil {
			return err
		}
	}
	// The console's directory is the state directory, which is Firecracker's working directory.
	return errors.Join(v.h.allowTraversal(p.user.GID, own), v.h.allowTraversal(p.user.GID, p.console))
}

func pathExists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// reclaimDisks makes the daemon's user the owner of a stopped VM's disks.
func (v *vm) reclaimDisks() {
	if v.rec == nil || v.rec.User == nil {
		return
	}
	disks, err := filepath.Glob(diskPath(v.paths.state, "*"))
	for _, file := range disks {
		err = errors.Join(err, reclaimFile(file))
	}
	v.h.warnIfError("failed to change the owner of the disks of a stopped VM", err)
}

// reclaimDir reverses grantDir, for the directory and its files.
func reclaimDir(dir string) error {
	names, err := os.ReadDir(dir)
	errs := []error{err, os.Lchown(dir, os.Geteuid(), os.Getegid())}
	for _, n := range names { // the hypervisor can no longer add files
		errs = append(errs, setOwnerAndMode(filepath.Join(dir, n.Name()), uint32(os.Geteuid()), uint32(os.Getegid()), 0o600))
	}
	return errors.Join(errs...)
}

// setOwnerAndMode changes a regular file, and rejects a symlink or any other file type.
func setOwnerAndMode(path string, uid, gid uint32, mode uint32) error {
	f, err := unix.Open(path, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return &fs.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(f)
	var st unix.Stat_t
	if err := unix.Fstat(f, &st); err != nil {
		return &fs.PathError{Op: "stat", Path: path, Err: err}
	}
	if st.Mode&unix.S_IFMT != unix.S_IFREG {
		return fmt.Errorf("%s is not a regular file", path)
	}
	if st.Uid != uid || st.Gid != gid {
		if err := unix.Fchown(f, int(uid), int(gid)); err != nil {
			return &fs.PathError{Op: "chown", Path: path, Err: err}
		}
	}
	if st.Mode&0o7777 != mode {
		if err := unix.Fchmod(f, mode); err != nil {
			return &fs.PathError{Op: "chmod", Path: path, Err: err}
		}
	}
	return nil
}

// allowTraversal lets the group gid traverse Blixard's own directories above path. withAccess
// handles the others.
func (h *Host) allowTraversal(gid uint32, path string) error {
	for dir := filepath.Dir(path); ; dir = filepath.Dir(dir) {
		var st unix.Stat_t
		if err := unix.Stat(dir, &st); err != nil {
			return &fs.PathError{Op: "stat", Path: dir, Err: err}
		}
		switch {
		case st.Mode&0o001 != 0 || st.Gid == gid && st.Mode&0o010 != 0:
		case isWithin(dir, filepath.Dir(h.cfg.StateDir)) || isWithin(dir, h.cfg.RunRoot):
			if err := errors.Join(os.Lchown(dir, int(st.Uid), int(gid)), os.Chmod(dir, fs.FileMode(st.Mode&0o700|0o010))); err != nil {
				return err
			}
		}
		if dir == "/" {
			return nil
		}
	}
}

func isWithin(path, dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }

// hasLowPorts reports whether a VM publishes a port that only root can open.
func hasLowPorts(spec *logv1.VMSpec) bool {
	first := uint64(1024)
	if b, err := os.ReadFile("/proc/sys/net/ipv4/ip_unprivileged_port_start"); err == nil {
		if n, err := strconv.ParseUint(strings.TrimSpace(string(b)), 10, 16); err == nil {
			first = n
		}
	}
	for _, n := range spec.GetNetworks() {
		for _, p := range n.GetPorts() {
			if uint64(p.HostPort) < first && n.GetUser() != nil {
				return true
			}
		}
	}
	return false
}
