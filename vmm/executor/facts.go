package executor

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/microvm"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/executor/isolate"
	"github.com/blixard/blixard/vmm/executor/vfio"
	"github.com/blixard/blixard/vmm/meminfo"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// discoverFacts detects the capacity and features of this machine, and creates the drivers.
func (h *Host) discoverFacts() error {
	capacity, err := h.measureCapacity()
	if err != nil {
		return err
	}

	untested, err := h.untestedTools()
	if err != nil {
		return err
	}
	h.tools.Store(untested)

	h.hasPIDNamespaces, err = canCreatePIDNamespace()
	if err != nil {
		return err
	}

	h.orphans.MakeRoom(0)
	h.facts = &logv1.HostFacts{
		Capacity:     capacity,
		Labels:       h.cfg.Labels,
		Version:      h.cfg.Version,
		MachineIds:   machineIDs("/"),
		HoldsForks:   h.hasPIDNamespaces,
		AllowPaths:   h.cfg.AllowPaths,
		SharedPaths:  h.cfg.SharedPaths,
		PortSpace:    portSpace(h.bootID),
		Nix:          h.cfg.Nix != nil,
		DiskFiles:    h.canMountDisks(),
		DiskShortage: storage.MeasureShortage(vfs.OS, h.paths.statesDir(), nil),
	}
	h.findLinks(h.facts)
	h.pci = vfio.HostBus(isolate.AllowedPaths(h.cfg.AllowPaths).AllowsTarget)
	h.recordDevices(h.facts, h.pci.Unusable(addressesOf(h.cfg.Devices)))
	h.facts.Isolation, err = h.setUpIsolation()
	if err != nil {
		return err
	}
	if err := h.setUpMemoryLimiter(); err != nil {
		return err
	}
	h.probeFreezer()

	if h.cfg.Nix != nil {
		h.nix = h.newNixDriver()
	}

	// The node renews no lease before it has the inventory, and the tests can take longer than a lease.
	// retestTools then runs them.
	if h.hasRunningVMs() {
		return nil
	}

	// Only an unusable --jailer stops the daemon. Other tests that fail are repeated later.
	if err := h.installed(blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER).err; errors.Is(err, errJailerRequired) {
		return err
	}
	return nil
}

// hasRunningVMs reports whether an earlier daemon has left an instance that may be alive.
func (h *Host) hasRunningVMs() bool {
	entries, _ := os.ReadDir(h.paths.runsDir()) // the adoption reports an error
	return slices.ContainsFunc(entries, func(entry os.DirEntry) bool {
		return !shimclient.Dead(filepath.Join(h.paths.runsDir(), entry.Name()))
	})
}

func (h *Host) newNixDriver() *microvm.Driver {
	return &microvm.Driver{
		Log:              h.cfg.Log,
		ClusterID:        h.cfg.ClusterID,
		Store:            h.cfg.Store,
		Allowed:          h.cfg.AllowPaths,
		Agent:            h.cfg.Agent,
		HostKey:          h.fetchHostKey,
		HasKVM:           h.hasKVM,
		HasPIDNamespaces: h.hasPIDNamespaces,
		Builder:          h.cfg.Nix,
		User:             microvm.LookupUser(h.cfg.Log),
	}
}

// updateFacts changes a copy of the facts, because the node owns the reported message. A change after
// the inventory is reported.
func (h *Host) updateFacts(change func(*logv1.HostFacts)) {
	h.factsMu.Lock()
	defer h.factsMu.Unlock()

	facts := proto.CloneOf(h.facts)
	change(facts)
	if proto.Equal(facts, h.facts) {
		return
	}
	h.facts = facts

	if h.inventorySent && h.areFactsComplete {
		h.sendObservation(vmm.Observed{Facts: facts})
	}
}

// sendInventory sends the first observation, with the facts if they are complete. Until then the cluster keeps
// those of the earlier daemon.
func (h *Host) sendInventory(observed vmm.Observed) {
	h.factsMu.Lock()
	defer h.factsMu.Unlock()
	observed.Inventory = true
	if h.areFactsComplete {
		observed.Facts = h.facts
	}
	observed.Network = h.network
	h.inventorySent = true
	h.sendObservation(observed)
}

// measureCapacity returns the configured resources, and measures those that are not configured.
func (h *Host) measureCapacity() (*logv1.Resources, error) {
	found := &logv1.Resources{
		Vcpus:     h.cfg.Capacity.GetVcpus(),
		MemoryMib: h.cfg.Capacity.GetMemoryMib(),
		DiskMib:   h.cfg.Capacity.GetDiskMib(),
	}
	if found.Vcpus == 0 {
		found.Vcpus = uint32(runtime.NumCPU())
	}

	if found.MemoryMib == 0 {
		machine, err := meminfo.Read()
		if err != nil {
			return nil, err
		}
		found.MemoryMib = vmm.DefaultCapacityMiB(machine.TotalBytes >> 20)
	}

	if found.DiskMib == 0 {
		free, err := h.diskMiB()
		if err != nil {
			return nil, err
		}
		found.DiskMib = free
	}
	return found, nil
}

// diskMiB returns the disk capacity for VMs: 95% of the free space plus the files of VMs, volumes and
// the trash. The cluster subtracts their reservations itself, and the trash has none.
func (h *Host) diskMiB() (uint64, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(h.paths.statesDir(), &st); err != nil {
		return 0, fmt.Errorf("this machine's disk: %w", err)
	}

	freeBytes := st.Bavail * uint64(st.Bsize)
	total := freeBytes + allocatedBytes(h.paths.statesDir()) + allocatedBytes(h.volumes.Dir()) + allocatedBytes(h.orphans.TrashDir())
	return (total - total/20) >> 20, nil
}

// allocatedBytes estimates the disk space of the files below dir. Files that can't be read are skipped.
func allocatedBytes(dir string) uint64 {
	const blockBytes = 512 // the unit of st_blocks

	var total uint64
	_ = filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error { // the callback returns no error
		if err != nil || !entry.Type().IsRegular() {
			return nil
		}
		if info, err := entry.Info(); err == nil {
			total += uint64(info.Sys().(*syscall.Stat_t).Blocks) * blockBytes
		}
		return nil
	})
	return total
}

// portSpace identifies the daemon's network namespace in this boot. Daemons with the same value
// share their ports.
func portSpace(boot string) string {
	ns, err := os.Readlink("/proc/self/ns/net")
	if err != nil {
		return ""
	}
	return hostfs.ShortHash(32, "blixard ports", boot, ns)
}

// canCreatePIDNamespace reports whether creating a PID namespace succeeds. The error means that the
// machine has no resources for the test now.
func canCreatePIDNamespace() (bool, error) {
	cmd := exec.Command("/proc/self/nothing")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWPID}
	err := cmd.Run()
	if driver.IsShortage(err) {
		return false, fmt.Errorf("create a process: %w", err)
	}

	// ErrNotExist comes from the exec, so the clone before it succeeded.
	return errors.Is(err, fs.ErrNotExist), nil
}
