package daemon

import (
	"os"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/executor"
	"github.com/blixard/blixard/vmm/meminfo"
	"github.com/blixard/blixard/vmm/procfile"
)

const kib = 1 << 10

// measureMachine returns the counters of this machine, without those that can't be read.
func measureMachine(dataDir string) measurement {
	now := measurement{time: time.Now(), machine: &blixardv1.NodeResources{}}
	var disk unix.Statfs_t
	if err := unix.Statfs(dataDir, &disk); err == nil {
		now.machine.DiskBytes = disk.Blocks * uint64(disk.Bsize)
		now.diskUsedBytes = (disk.Blocks - disk.Bfree) * uint64(disk.Bsize)
	}

	memory, _ := meminfo.Read() // zero after an error
	paging := procfile.ReadTable("/proc/vmstat")
	now.machine.MemoryBytes = memory.TotalBytes
	usage := executor.Usage{
		UID:          machineUID,
		MemoryBytes:  memory.TotalBytes - memory.AvailableBytes,
		ReadBytes:    paging.Number("pgpgin") * kib,
		WrittenBytes: paging.Number("pgpgout") * kib,
	}

	if proc, err := procfs.NewDefaultFS(); err == nil {
		stat, _ := proc.Stat() // empty after an error
		cpu := stat.CPUTotal
		now.machine.Vcpus = uint32(len(stat.CPU))
		usage.CPUSeconds = cpu.User + cpu.Nice + cpu.System + cpu.IRQ + cpu.SoftIRQ // User and Nice include the guests

		traffic := outerInterfaces(proc).Total()
		usage.Received = traffic.RxBytes
		usage.Sent = traffic.TxBytes
	}
	now.usages = []executor.Usage{usage}
	return now
}

// outerInterfaces returns the network cards, because taps, bridges and tunnels would count a packet again. A
// container has no card, so there the interfaces of the default routes count.
func outerInterfaces(proc procfs.FS) procfs.NetDev {
	all, _ := proc.NetDev() // empty after an error
	outer := procfs.NetDev{}
	for name, counters := range all {
		if _, err := os.Lstat("/sys/class/net/" + name + "/device"); err == nil {
			outer[name] = counters
		}
	}
	if len(outer) > 0 {
		return outer
	}

	routes, _ := proc.NetRoute() // empty after an error
	for _, route := range routes {
		if route.Mask == 0 {
			outer[route.Iface] = all[route.Iface]
		}
	}
	return outer
}
