package executor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/network/links"
	"github.com/blixard/blixard/vmm/network/router"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// RUN depends on the identity of a host. So a node that gets another identity would not find the instances that it has
// started before, although they still write to its STATE. Nodes can share RUNROOT, so not every other RUN is an earlier
// one. Each host therefore stores a hostRecord in both of its directories:
//   - The record in RUN identifies the host's STATE, even if that was deleted or moved.
//   - The record in STATE locates RUN, even if RUNROOT has changed.

const hostFile = "host.json"

// maxRecordBytes limits the size of host.json and of instance.json, which lists the devices and secrets of a whole pod.
const maxRecordBytes = 4 << 20

// hostRecord is the content of host.json.
type hostRecord struct {
	ClusterID string    `json:"cluster"`
	HostID    string    `json:"host"`
	Run       string    `json:"run"`
	State     shim.File `json:"state"`
	Format    int       `json:"format"`
}

// stateFormat is the version of the layout of STATE: see docs/dev/compatibility.md.
const stateFormat = 5

// ErrUnknownFormat means that a STATE has disks in a layout that this version does not support.
var ErrUnknownFormat = errors.New("the disks have an unknown format")

// CheckFormat returns ErrUnknownFormat for a STATE that this version can't use, or why the STATE can't be read.
func CheckFormat(state string) error {
	stored, err := readStateRecord(state)
	if err != nil {
		return err
	}
	cluster, err := ClusterOfDisks(state)
	if err != nil {
		return err
	}

	// A new STATE has no record. A newer layout may have its disks where ClusterOfDisks doesn't find them.
	isUnused := stored.Format < stateFormat && cluster == ""
	if stored.Format == stateFormat || isUnused {
		return nil
	}
	return fmt.Errorf("%w: %s has format %d, and this version supports format %d", ErrUnknownFormat, state, stored.Format, stateFormat)
}

// readStateRecord is readHostRecord for a STATE. A record that can't be read must not count as a first start. Suppose that
// the node has joined again since it was written: the first list of snapshots would then delete all of the earlier host.
func readStateRecord(state string) (hostRecord, error) {
	stored, err := readHostRecord(state)
	if err != nil {
		return stored, fmt.Errorf("%w; if the file stays unreadable, delete it only if this node has not joined a cluster since its last start", err)
	}
	return stored, nil
}

// readHostRecord returns the record in a directory, or the zero record if there is none.
func readHostRecord(dir string) (hostRecord, error) {
	var r hostRecord
	data, err := vmdir.ReadFile(filepath.Join(dir, hostFile), maxRecordBytes)
	if errors.Is(err, os.ErrNotExist) {
		return r, nil
	}
	if err != nil {
		return r, err
	}

	if err := json.Unmarshal(data, &r); err != nil {
		return hostRecord{}, fmt.Errorf("%s in %s: %w", hostFile, dir, err)
	}
	return r, nil
}

// recordHost stores the record of this host. The call must precede the start of any instance.
func (h *Host) recordHost() error {
	current := hostRecord{
		ClusterID: h.cfg.ClusterID,
		HostID:    h.cfg.HostID,
		Run:       h.paths.run,
		State:     identifyDir(h.paths.state),
		Format:    stateFormat,
	}
	if err := vmdir.WriteJSON(h.paths.run, hostFile, current); err != nil {
		return err
	}

	stored, err := readStateRecord(h.paths.state)
	if err != nil || stored == current {
		return err
	}

	isNewHost := stored.ClusterID != current.ClusterID || stored.HostID != current.HostID
	if isNewHost {
		h.releaseKeptRoots()
	}

	// The first list of snapshots for this host would delete those of the earlier one. The record must then be written,
	// or the next daemon would do the same with the snapshots of this host.
	if isNewHost && stored.HostID != "" {
		if err := h.orphans.AddAllSnapshots("the snapshot was taken under an earlier identity of this node"); err != nil {
			return err
		}
		return vmdir.WriteJSON(h.paths.state, hostFile, current)
	}

	// A full disk must not stop the daemon, because only the daemon can delete VMs.
	h.warnIfError("failed to record the host in its data directory", vmdir.WriteJSON(h.paths.state, hostFile, current))
	return nil
}

// identifyDir returns the path and the numbers of a directory. The numbers are 0 if the directory is missing.
func identifyDir(path string) shim.File {
	if parent, err := filepath.EvalSymlinks(filepath.Dir(path)); err == nil {
		path = filepath.Join(parent, filepath.Base(path))
	}

	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return shim.File{Path: path}
	}
	return shim.File{Path: path, Device: st.Dev, Inode: st.Ino}
}

// hasUsed reports whether the host has used a STATE, or an earlier directory at its path.
func (r hostRecord) hasUsed(state shim.File) bool {
	isMoved := state.Inode != 0 && r.State.Inode == state.Inode && r.State.Device == state.Device
	return r.State.Path == state.Path || isMoved
}

// ClusterOfDisks returns the id of the cluster whose VMs, volumes, snapshots or orphaned disks are in a STATE, or
// "" if the directory has none.
func ClusterOfDisks(state string) (string, error) {
	for _, name := range []string{"vms", "volumes", "snapshots", "orphaned", "saved"} {
		entries, err := hostfs.List(filepath.Join(state, name))
		if err != nil {
			return "", err
		}
		if len(entries) > 0 {
			stored, err := readStateRecord(state)
			return stored.ClusterID, err
		}
	}
	return "", nil
}

// EndEarlierHosts kills the instances and block servers of each other host that has used cfg.StateDir, and returns when
// they have ended. Their disks are kept. An interrupted call can be repeated.
//
// Only the ids, the directories and the log of cfg are used. The ids are empty for a node without an identity.
func EndEarlierHosts(ctx context.Context, cfg Config) error {
	runs, err := listRunDirsOfHosts(cfg)
	if err != nil {
		return fmt.Errorf("list the hosts of this machine: %w", err)
	}

	state := identifyDir(cfg.StateDir)
	present := newLayout(&cfg).run
	for _, run := range runs {
		isPresent, err := isSameDir(run, present)
		if err != nil {
			return fmt.Errorf("examine the directory of another host: %w", err)
		}
		if isPresent {
			continue
		}

		earlier, err := readHostRecord(run)
		if err != nil {
			return fmt.Errorf("read the record of another host: %w", err)
		}
		if !earlier.hasUsed(state) {
			continue
		}

		if err := endHost(ctx, cfg, layout{run: run}, earlier); err != nil {
			return err
		}
	}
	return checkNoEarlierInstanceIsLeft(ctx, cfg)
}

// unlockTimeout is how long a killed process may keep the lock of its state directory, after that of its run directory.
const unlockTimeout = 2 * time.Second

// checkNoEarlierInstanceIsLeft returns an error if an instance of another host still runs in cfg.StateDir, although no run
// directory lists it. A user could otherwise confirm that the earlier host is off, and the VM would run twice.
func checkNoEarlierInstanceIsLeft(ctx context.Context, cfg Config) error {
	last, err := readStateRecord(cfg.StateDir)
	isPresent := last.ClusterID == cfg.ClusterID && last.HostID == cfg.HostID
	if err != nil || isPresent || last.HostID == "" {
		return err
	}
	dirs, err := hostfs.List(storage.VMsDir(cfg.StateDir))
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, unlockTimeout)
	defer cancel()
	for _, dir := range dirs {
		for {
			err := storage.CheckDirUnlocked(vfs.OS, dir)
			if !errors.Is(err, storage.ErrInUse) && !hostfs.IsUnknown(err) {
				break
			}
			if !ctxtime.Sleep(ctx, 20*time.Millisecond) {
				return fmt.Errorf("a VM of an earlier identity may run without its run directory: %w", err)
			}
		}
	}
	return nil
}

// listRunDirsOfHosts returns the RUN of each host in cfg.RunRoot, and that of the last host that has used cfg.StateDir.
func listRunDirsOfHosts(cfg Config) ([]string, error) {
	dirs, err := hostfs.List(cfg.RunRoot)
	if err != nil {
		return nil, err
	}

	var runs []string
	for _, dir := range dirs {
		hasRecord, err := vfs.Exists(vfs.OS, filepath.Join(dir, hostFile))
		isForeign := errors.Is(err, unix.ENOTDIR) || errors.Is(err, os.ErrPermission) // a socket, or the directory of another user
		if err != nil && !isForeign {
			return nil, err
		}
		if hasRecord {
			runs = append(runs, dir)
		}
	}

	last, err := readStateRecord(cfg.StateDir)
	if last.Run != "" {
		runs = append(runs, last.Run)
	}
	return runs, err
}

// isSameDir reports whether two paths, which may be missing, lead to one directory.
func isSameDir(a, b string) (bool, error) {
	first, firstErr := os.Stat(a)
	second, secondErr := os.Stat(b)
	for _, err := range []error{firstErr, secondErr} {
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return false, err
		}
	}
	return os.SameFile(first, second), nil // false for nil
}

// endHost ends the processes of an earlier host, and removes its network interfaces.
func endHost(ctx context.Context, cfg Config, paths layout, earlier hostRecord) error {
	// A daemon whose database was deleted keeps running, and would restart the VMs.
	lock, err := paths.lockHost(earlier.ClusterID, earlier.HostID)
	if errors.Is(err, ErrTaken) {
		return fmt.Errorf("another daemon still uses %s, and has locked %s", cfg.StateDir, filepath.Join(paths.run, hostLockFile))
	}
	if err != nil {
		return err
	}
	defer lock.release()

	instances, err := hostfs.List(paths.runsDir())
	if err != nil {
		return err
	}
	for _, dir := range instances {
		if start, err := vmdir.ReadStart(dir); err == nil && !shimclient.Dead(dir) {
			cfg.Log.Warn("killing a VM that this node has started under an earlier identity; its disks are kept", "vm", start.Instance)
		}
	}

	ctx, cancel := context.WithTimeout(ctx, endTimeout)
	defer cancel()
	if err := killUntilEnded(ctx, instances, paths.serversDir()); err != nil {
		return err
	}

	// The old router and taps only occupy ports and addresses, so they don't keep the node from starting.
	taps := links.New(filepath.Dir(paths.run), hostIdentity(earlier.ClusterID, earlier.HostID))
	if err := errors.Join(router.Leave(ctx, paths.routerDir()), taps.Sweep(nil)); err != nil {
		cfg.Log.Warn("failed to remove the network of an earlier identity", "err", err)
	} else if err := os.RemoveAll(paths.routerDir()); err != nil {
		return fmt.Errorf("remove the router's directory of an earlier host: %w", err)
	}

	// The record goes last, so that the next daemon continues after a crash. The lock file stays, because
	// two daemons could otherwise lock different files.
	if err := errors.Join(os.RemoveAll(paths.runsDir()), os.RemoveAll(paths.serversDir()), os.RemoveAll(paths.leasesDir())); err != nil {
		return fmt.Errorf("remove the run directories of an earlier host: %w", err)
	}
	if err := os.Remove(filepath.Join(paths.run, hostFile)); err != nil {
		return fmt.Errorf("remove the record of an earlier host: %w", err)
	}
	return nil
}

// endTimeout is how long the processes of an earlier host may take to end after SIGKILL.
const endTimeout = 30 * time.Second

// killUntilEnded kills the instances in some run directories, and the block servers with a socket in serversDir. The
// kills are repeated, because a shim that is just starting has not recorded its processes yet.
func killUntilEnded(ctx context.Context, instances []string, serversDir string) error {
	for {
		var remaining error
		for _, dir := range instances {
			remaining = errors.Join(remaining, killInstanceIn(dir))
		}

		killErr := blockserver.Kill(serversDir)
		if blockserver.IsAnyRunning(serversDir) {
			remaining = errors.Join(remaining, killErr, fmt.Errorf("a block server still listens in %s", serversDir))
		}
		if remaining == nil {
			return nil
		}

		if !ctxtime.Sleep(ctx, 20*time.Millisecond) {
			return remaining
		}
	}
}

// killInstanceIn kills the instance in a run directory. The result is nil once no process of it exists or can start.
func killInstanceIn(dir string) error {
	if err := shimclient.Sweep(dir); err != nil {
		return fmt.Errorf("kill the VM in %s: %w", dir, err)
	}

	isWithdrawn, err := withdrawStart(dir)
	if err != nil {
		return fmt.Errorf("cancel the start of the VM in %s: %w", dir, err)
	}
	if !isWithdrawn || !shimclient.Dead(dir) {
		return fmt.Errorf("a process of a VM has not ended, and has locked %s", filepath.Join(dir, vmdir.LockFile))
	}
	return nil
}
