package runner

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/runner/isolate"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimproc"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// hypervisorSockets are the sockets that hypervisors listen on.
var hypervisorSockets = []string{
	driver.QMPSocket, driver.ConsoleSocket, driver.AgentSocket, driver.VsockSocket, driver.IncomingSocket, driver.DiskSocket, driver.APISocket,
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
	if err = h.checkUsers(); err == nil {
		return "", nil
	}
	if h.cfg.Users != isolate.AutoUsers {
		return "", fmt.Errorf("--vm-users: %w", err)
	}
	h.users = nil
	h.cfg.Log.Warn("hypervisors run as root", "why", err)
	return "hypervisors run as root: " + err.Error(), nil
}

// checkUsers returns why hypervisors can't run as h.users, as in some containers.
func (h *Host) checkUsers() error {
	last := h.users.Last()
	f, err := os.CreateTemp(h.paths.trashDir(), "user")
	if err == nil { // a full disk must not decide this
		if err := errors.Join(os.Remove(f.Name()), f.Chown(int(last.UID), int(last.GID)), f.Close()); err != nil {
			return fmt.Errorf("the users %s can't own files here: %w", h.users, err)
		}
	}
	if h.hasPIDNamespaces {
		return nil
	}
	if u := h.withAccess(last, "", h.links.Check() == nil); shimproc.NeedsMounts(u) {
		return fmt.Errorf("other users can't open %s, and the daemon can't create namespaces", strings.Join(append(u.Paths, u.Devices...), ", "))
	}
	return nil
}

// withAccess returns u with the paths and devices that its hypervisor needs on this host.
func (h *Host) withAccess(u shim.User, program string, taps bool) *shim.User {
	return isolate.WithAccess(u, isolate.Needs{Dirs: []string{filepath.Dir(h.cfg.StateDir), h.cfg.RunRoot}, Program: program, KVM: h.hasKVM(), Taps: taps})
}

// userFor returns the user for an assignment's hypervisor, or nil if it gets no dedicated user. Nix
// VMs have the microvm user, plain programs run as the daemon, and PCI passthrough needs root.
func (v *vm) userFor(a *logv1.Assignment, previous *shim.User) (*shim.User, error) {
	if v.h.users == nil || a.GetSpec().GetBoot() == nil || len(a.GetSpec().GetDevices()) > 0 {
		return nil, nil
	}
	return v.h.users.Assign(v.uid, previous)
}

// dirWithUser returns the instance's paths, together with its user.
func (v *vm) dirWithUser() driver.Dir {
	p := v.paths
	p.User = v.rec.User
	return p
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
func (v *vm) grantFileAccess(a vmm.Action, c driver.Command) error {
	p := v.dirWithUser()
	own := filepath.Join(p.Run, driver.HypervisorDir)
	if err := errors.Join(os.RemoveAll(own), p.ResetJail(c.Jailed)); err != nil {
		return err
	}
	if p.User == nil {
		return nil
	}
	// The hypervisor creates its sockets here, and the daemon finds them through symlinks.
	if err := errors.Join(os.Mkdir(own, 0o700), os.Lchown(own, int(p.User.UID), int(p.User.GID))); err != nil {
		return err
	}
	for _, name := range hypervisorSockets {
		path := filepath.Join(p.Run, name)
		if err := hostfs.RemoveStale(p.Run, name); err != nil {
			return err
		}
		if err := os.Symlink(filepath.Join(driver.HypervisorDir, name), path); err != nil {
			return err
		}
	}
	// Private files. The directories stay with root, so the hypervisor cannot replace a file with a
	// symlink.
	files, err := filepath.Glob(storage.DiskPath(p.State, "*"))
	if err != nil {
		return err
	}
	for _, name := range []string{filepath.Join(p.State, driver.KernelFile), filepath.Join(p.State, driver.ProgramFile)} {
		if hostfs.Exists(name) {
			files = append(files, name)
		}
	}
	files = append(files, c.ConfigFiles...)
	var shared []string
	for _, o := range v.rec.Volumes {
		if o.Server != "" { // the block server gets descriptors
			continue
		}
		if o.Writes {
			files = append(files, v.h.volumes.DiskPath(o.Volume))
		} else {
			shared = append(shared, v.h.volumes.DiskPath(o.Volume))
		}
	}
	// Read-only files, which other VMs may also use.
	image := a.Assignment.GetSpec().GetBoot()
	for _, artifact := range append(bootspec.KernelFiles(bootspec.KernelOf(image)), bootspec.RootOf(image).GetSource()) {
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
		saved, err := filepath.Glob(filepath.Join(v.h.snapshots.Dir(a.Restore.Uid), storage.VMDir, "*"))
		if err != nil {
			return err
		}
		shared = append(shared, saved...)
	}
	for _, f := range files {
		if err := errors.Join(hostfs.SetOwnerAndMode(f, p.User.UID, p.User.GID, 0o600), v.h.allowTraversal(p.User.GID, f)); err != nil {
			return err
		}
	}
	for _, f := range shared {
		if err := errors.Join(hostfs.SetOwnerAndMode(f, 0, p.User.GID, 0o440), v.h.allowTraversal(p.User.GID, f)); err != nil {
			return err
		}
	}
	// The console's directory is the state directory, which is Firecracker's working directory.
	return errors.Join(v.h.allowTraversal(p.User.GID, own), v.h.allowTraversal(p.User.GID, p.Console))
}

// reclaimDisks makes the daemon's user the owner of a stopped VM's disks.
func (v *vm) reclaimDisks() {
	if v.rec == nil || v.rec.User == nil {
		return
	}
	disks, err := filepath.Glob(storage.DiskPath(v.paths.State, "*"))
	for _, file := range disks {
		err = errors.Join(err, hostfs.ReclaimFile(file))
	}
	v.h.warnIfError("failed to change the owner of the disks of a stopped VM", err)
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
		case hostfs.IsWithin(dir, filepath.Dir(h.cfg.StateDir)) || hostfs.IsWithin(dir, h.cfg.RunRoot):
			if err := errors.Join(os.Lchown(dir, int(st.Uid), int(gid)), os.Chmod(dir, fs.FileMode(st.Mode&0o700|0o010))); err != nil {
				return err
			}
		}
		if dir == "/" {
			return nil
		}
	}
}
