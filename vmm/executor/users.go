package executor

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/executor/isolate"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimproc"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// hypervisorSockets are the sockets that hypervisors listen on.
var hypervisorSockets = []string{
	driver.QMPSocket,
	driver.ConsoleSocket,
	driver.AgentSocket,
	driver.VsockSocket,
	driver.IncomingSocket,
	driver.DiskSocket,
	driver.APISocket,
}

// findUsers sets h.users from the configuration, or returns why hypervisors run as the daemon's
// user.
func (h *Host) findUsers() (why string, err error) {
	switch {
	case h.cfg.Users == "" || h.cfg.Users == isolate.NoUsers:
		return "hypervisors run as the user of the daemon (--vm-users none)", nil
	case os.Geteuid() != 0 && h.cfg.Users == isolate.AutoUsers:
		return "hypervisors run as the user of the daemon, because only root can change the user", nil
	case os.Geteuid() != 0:
		return "", errors.New("--vm-users: only root can run VMs as other users; remove it, or start the daemon as root")
	}

	h.users, err = isolate.NewUsers(h.cfg.Users, h.cfg.StateDir)
	if err != nil {
		return "", err
	}
	err = h.checkUsers()
	if err == nil {
		return "", nil
	}

	// Only the automatic choice may fall back to root.
	if h.cfg.Users != isolate.AutoUsers {
		return "", fmt.Errorf("--vm-users: %w", err)
	}
	h.users = nil
	h.cfg.Log.Warn("hypervisors run as root", "why", err)
	return "hypervisors run as root: " + err.Error(), nil
}

// checkUsers returns why hypervisors can't run as h.users, as in some containers.
func (h *Host) checkUsers() error {
	user := h.users.Last()
	if file, err := os.CreateTemp(h.paths.garbageDir(), "user"); err == nil { // a full disk must not decide this
		removeErr := os.Remove(file.Name())
		chownErr := file.Chown(int(user.UID), int(user.GID))
		if err := errors.Join(removeErr, chownErr, file.Close()); err != nil {
			return fmt.Errorf("the users %s can't own files here: %w", h.users, err)
		}
	}
	if h.hasPIDNamespaces {
		return nil
	}

	// Without namespaces, the shim can't mount the paths that the users are not allowed to open.
	canUseTaps := h.links.Check() == nil
	access := h.withAccess(user, "", canUseTaps)
	if shimproc.NeedsMounts(access) {
		closed := strings.Join(slices.Concat(access.Paths, access.Devices), ", ")
		return fmt.Errorf("other users can't open %s, and the daemon can't create namespaces", closed)
	}
	return nil
}

// withoutTaps is the argument of withAccess for a hypervisor that opens no tap.
const withoutTaps = false

// withAccess returns user with the paths and devices that its hypervisor needs on this host.
func (h *Host) withAccess(user shim.User, program string, needsTaps bool) *shim.User {
	return isolate.WithAccess(user, isolate.Needs{
		Dirs:    []string{filepath.Dir(h.cfg.StateDir), h.cfg.RunRoot},
		Program: program,
		KVM:     h.hasKVM(),
		Taps:    needsTaps,
	})
}

// userFor returns the user for an assignment's hypervisor, or nil if it gets no dedicated user. Nix
// VMs have the microvm user, and plain programs run as the daemon.
func (v *vm) userFor(a *logv1.Assignment, previous *shim.User) (*shim.User, error) {
	isImageVM := a.GetSpec().GetBoot() != nil
	if v.h.users == nil || !isImageVM {
		return nil, nil
	}
	return v.h.users.Assign(v.uid, previous)
}

// dirWithUser returns the instance's paths, together with its user.
func (v *vm) dirWithUser() driver.Dir {
	dir := v.paths
	dir.User = v.rec.User
	return dir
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
func (v *vm) grantFileAccess(action vmm.Action, command driver.Command) error {
	dir := v.dirWithUser()
	socketDir := filepath.Join(dir.Run, driver.HypervisorDir)
	if err := errors.Join(os.RemoveAll(socketDir), dir.ResetJail(command.Jailed)); err != nil {
		return err
	}
	user := dir.User
	if user == nil {
		return nil
	}

	if err := createSocketDir(dir.Run, user); err != nil {
		return err
	}
	private, err := v.listPrivateFiles(command)
	if err != nil {
		return err
	}
	shared, err := v.listSharedFiles(action)
	if err != nil {
		return err
	}

	// The directories stay with root, so the hypervisor cannot replace a file with a symlink.
	for _, file := range private {
		if err := v.h.grantFile(file, user.UID, user.GID, 0o600); err != nil {
			return err
		}
	}
	const root = 0
	share := func(file string) error { return v.h.grantFile(file, root, user.GID, 0o440) }
	for _, file := range shared {
		if err := share(file); err != nil {
			return err
		}
	}
	for _, digest := range sharedArtifacts(action.Assignment) {
		if err := v.h.cfg.Store.ChangeAccess(v.h.ctx, digest, share); err != nil {
			return err
		}
	}

	// The console's directory is the state directory, which is Firecracker's working directory.
	return errors.Join(v.h.allowTraversal(user.GID, socketDir), v.h.allowTraversal(user.GID, dir.Console))
}

// createSocketDir creates the directory in which a hypervisor creates its sockets. The daemon finds them through
// symlinks in the run directory.
func createSocketDir(run string, user *shim.User) error {
	dir := filepath.Join(run, driver.HypervisorDir)
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	if err := os.Lchown(dir, int(user.UID), int(user.GID)); err != nil {
		return err
	}

	for _, name := range hypervisorSockets {
		if err := hostfs.RemoveStale(run, name); err != nil {
			return err
		}
		if err := os.Symlink(filepath.Join(driver.HypervisorDir, name), filepath.Join(run, name)); err != nil {
			return err
		}
	}
	return nil
}

// listPrivateFiles returns the files that only this VM's hypervisor may open.
func (v *vm) listPrivateFiles(command driver.Command) ([]string, error) {
	files, err := v.listReadOnlyDisks()
	if err != nil {
		return nil, err
	}

	for _, name := range []string{driver.KernelFile, driver.ProgramFile} {
		file := filepath.Join(v.paths.State, name)
		exists, err := vfs.Exists(vfs.OS, file)
		if err != nil {
			return nil, err
		}
		if exists {
			files = append(files, file)
		}
	}
	files = append(files, command.ConfigFiles...)

	for _, open := range v.rec.Volumes {
		if open.Writes && open.Server == "" && open.Proxy == "" { // the hypervisor must not bypass a block server
			files = append(files, v.h.volumes.DiskPath(open.Volume))
		}
	}
	return files, nil
}

// sharedArtifacts returns the digests of the artifacts that a hypervisor opens in the store.
func sharedArtifacts(assignment *logv1.Assignment) (digests []string) {
	image := assignment.GetSpec().GetBoot()
	artifacts := []*blixardv1.ImageRef{image.GetKernel(), image.GetInitrd()}
	for _, disk := range bootspec.SharedDisks(image) {
		artifacts = append(artifacts, disk.Source)
	}

	for _, artifact := range artifacts {
		if artifact != nil {
			digests = append(digests, artifact.Digest)
		}
	}
	return digests
}

// listSharedFiles returns the read-only files of a start that other VMs may also use, except for the artifacts.
func (v *vm) listSharedFiles(action vmm.Action) ([]string, error) {
	var files []string
	for _, open := range v.rec.Volumes {
		if !open.Writes && open.Server == "" {
			files = append(files, v.h.volumes.DiskPath(open.Volume))
		}
	}

	if action.Restore.GetMemory() {
		snapshotDir := v.h.snapshots.Dir(action.Restore.Uid)
		saved, err := filepath.Glob(filepath.Join(snapshotDir, storage.VMDir, "*"))
		if err != nil {
			return nil, err
		}
		files = append(files, saved...)
	}
	return files, nil
}

// grantFile sets the owner and the mode of a file, and lets its group reach it.
func (h *Host) grantFile(file string, uid, gid, mode uint32) error {
	return errors.Join(hostfs.SetOwnerAndMode(file, uid, gid, mode), h.allowTraversal(gid, file))
}

// reclaimDisks makes the daemon's user the owner of a stopped VM's disks.
func (v *vm) reclaimDisks() {
	if v.rec == nil || v.rec.User == nil {
		return
	}

	disks, err := v.listReadOnlyDisks()
	for _, file := range disks {
		err = errors.Join(err, hostfs.ReclaimFile(file))
	}
	v.h.warnIfError("failed to change the owner of the disks of a stopped VM", err)
}

// allowTraversal lets the group gid traverse Blixard's own directories above path. withAccess
// handles the others.
func (h *Host) allowTraversal(gid uint32, path string) error {
	for dir := filepath.Dir(path); ; dir = filepath.Dir(dir) {
		if err := h.allowSearch(gid, dir); err != nil {
			return err
		}
		if dir == "/" {
			return nil
		}
	}
}

// allowSearch gives the group gid the search permission for one directory, if it is Blixard's own.
func (h *Host) allowSearch(gid uint32, dir string) error {
	var st unix.Stat_t
	if err := unix.Stat(dir, &st); err != nil {
		return &fs.PathError{Op: "stat", Path: dir, Err: err}
	}

	isOpenToAll := st.Mode&unix.S_IXOTH != 0
	isOpenToGroup := st.Gid == gid && st.Mode&unix.S_IXGRP != 0
	if isOpenToAll || isOpenToGroup {
		return nil
	}
	isOwnDir := hostfs.IsWithin(dir, filepath.Dir(h.cfg.StateDir)) || hostfs.IsWithin(dir, h.cfg.RunRoot)
	if !isOwnDir {
		return nil
	}

	mode := fs.FileMode((st.Mode & unix.S_IRWXU) | unix.S_IXGRP)
	return errors.Join(os.Lchown(dir, int(st.Uid), int(gid)), os.Chmod(dir, mode))
}
