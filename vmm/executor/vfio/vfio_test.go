package vfio

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

const (
	first  = "0000:01:00.0"
	second = "0000:01:00.1"
)

// machine is a directory with /sys, /dev and /proc, and the part of the kernel that acts on them. The story "devices" of
// cmd/blixard/labtest meets the real kernel.
type machine struct {
	*Bus
	t *testing.T

	failures    map[string]error // of open, by path
	vfioRejects bool
	writes      []string // "ATTRIBUTE=VALUE"
}

// newMachine returns a machine with an idle NVMe disk at the address first.
func newMachine(t *testing.T) *machine {
	m := &machine{t: t, failures: map[string]error{}}
	m.Bus = &Bus{root: t.TempDir(), open: m.openFile, isForVolumes: func(string) bool { return false }}
	m.create("/sys/bus/pci/drivers/vfio-pci/unbind", "")
	m.add(first, "0x010802", "nvme", "7")
	m.addChild(first, "nvme/nvme0/nvme0n1", "block")
	return m
}

func (m *machine) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *machine) create(path, content string) {
	m.must(os.MkdirAll(filepath.Dir(m.path(path)), 0o755))
	m.must(os.WriteFile(m.path(path), []byte(content+"\n"), 0o644))
}

func (m *machine) link(path, target string) {
	m.must(os.MkdirAll(filepath.Dir(m.path(path)), 0o755))
	m.remove(path)
	m.must(os.Symlink(target, m.path(path)))
}

func (m *machine) remove(path string) { m.must(os.RemoveAll(m.path(path))) }

func fileOf(address, name string) string { return filepath.Join(devicesDir, address, name) }

func (m *machine) add(address, class, driver, group string) {
	for name, content := range map[string]string{"class": class, "reset": "", "driver_override": "(null)"} {
		m.create(fileOf(address, name), content)
	}
	groupDir := "/sys/kernel/iommu_groups/" + group
	m.link(fileOf(address, "iommu_group"), m.path(groupDir))
	m.link(groupDir+"/devices/"+address, m.path(devicesDir, address))
	m.setDriver(address, driver)
}

func (m *machine) addChild(address, path, subsystem string) {
	m.link(fileOf(address, path+"/subsystem"), "../class/"+subsystem)
}

func (m *machine) addInterface(address, flags string) {
	m.create(fileOf(address, "class"), "0x020000")
	m.addChild(address, "net/eth1", "net")
	m.create(fileOf(address, "net/eth1/flags"), flags)
}

func (m *machine) setDriver(address, driver string) {
	m.remove(fileOf(address, "driver"))
	if driver != "" {
		m.link(fileOf(address, "driver"), m.path("/sys/bus/pci/drivers", driver))
	}
	if isVFIO(driver) {
		m.create("/dev/vfio/"+linkName(m.path(devicesDir, address), "iommu_group"), "")
	}
}

func (m *machine) driverOf(address string) string {
	return linkName(m.path(devicesDir, address), "driver")
}

func (m *machine) openFile(path string, _ int) (io.WriteCloser, error) {
	path = strings.TrimPrefix(path, m.root)
	return kernelFile{m, path}, m.failures[path]
}

type kernelFile struct {
	m    *machine
	path string
}

func (f kernelFile) Close() error { return nil }

func (f kernelFile) Write(data []byte) (int, error) {
	m := f.m
	value := strings.TrimSpace(string(data))
	m.writes = append(m.writes, filepath.Base(f.path)+"="+value)

	switch filepath.Base(f.path) {
	case "driver_override":
		m.create(f.path, value)
	case "unbind":
		m.setDriver(value, "")
	case "drivers_probe":
		if override := attribute(m.path(devicesDir, value), "driver_override"); override == "" {
			m.setDriver(value, "nvme")
		} else if !m.vfioRejects {
			m.setDriver(value, override)
		}
	}
	return len(data), nil
}

func wantError(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got the error %v, want one with %q", err, want)
	}
}

func TestRefusedDeviceIsExplainedAndUntouched(t *testing.T) {
	for _, c := range []struct {
		name, want string
		change     func(*machine)
	}{
		{"missing", "does not exist", func(m *machine) { m.remove(fileOf(first, "")) }},
		{"no IOMMU", "not in an IOMMU group", func(m *machine) { m.remove(fileOf(first, "iommu_group")) }},
		{"no reset", "can't reset it", func(m *machine) { m.remove(fileOf(first, "reset")) }},
		{"claimed disk", "uses its disk /dev/nvme0n1,", func(m *machine) { m.failures["/dev/nvme0n1"] = unix.EBUSY }},
		{"disk for volumes", "/dev/nvme0n1 is in allow_paths", func(m *machine) { m.isForVolumes = func(string) bool { return true } }},
		{"disk that the unit may not open", "check whether the host uses", func(m *machine) { m.failures["/dev/nvme0n1"] = unix.EPERM }},
		{"claimed multipath disk", "uses its disk /dev/nvme3n2,", func(m *machine) {
			m.addChild(first, "nvme/nvme0/nvme3c0n2", "block")
			m.failures["/dev/nvme3n2"] = unix.EBUSY
		}},
		{"interface that is up", "eth1 is up", func(m *machine) { m.addInterface(first, "0x1003") }},
		{"interface in another namespace", "can't tell", func(m *machine) { m.create(fileOf(first, "class"), "0x020000") }},
		{"RDMA", "can't tell", func(m *machine) {
			m.addInterface(first, "0x1002")
			m.addChild(first, "infiniband/mlx5_0", "infiniband")
		}},
		{"USB controller with an idle disk", "can't tell", func(m *machine) { m.create(fileOf(first, "class"), "0x0c0330") }},
		{"virtual functions", "has virtual functions", func(m *machine) { m.create(fileOf(first, "sriov_numvfs"), "2") }},
		{"boot console without a driver", "console of the host", func(m *machine) {
			m.setDriver(first, "")
			m.create(fileOf(first, "boot_vga"), "1")
		}},
		{"shared group", "group 7 with 0000:01:00.1, which has the host's driver e1000e", func(m *machine) {
			m.add(second, "0x020000", "e1000e", "7")
		}},
		{"shared group of a bound device", "group 7 with 0000:01:00.1", func(m *machine) {
			m.setDriver(first, vfioDriver)
			m.add(second, "0x020000", "e1000e", "7")
		}},
		{"group without a file", "can't open", func(m *machine) {
			m.setDriver(first, vfioDriver)
			m.remove("/dev/vfio/7")
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newMachine(t)
			c.change(m)

			wantError(t, m.Unusable([]string{first})[first], c.want)
			_, err := m.Take([]string{first})
			wantError(t, err, c.want)
			if len(m.writes) > 0 {
				t.Errorf("the host was changed: %q", m.writes)
			}
		})
	}
}

func TestTakeRefusesDeviceThatIsOpen(t *testing.T) {
	for _, c := range []struct {
		name, want string
		change     func(*machine)
	}{
		{"partition", "process 42 (dd) of the host has opened /dev/nvme0n1p1", func(m *machine) {
			m.create("/sys/class/block/nvme0n1/nvme0n1p1/partition", "1")
			m.create("/proc/42/comm", "dd")
			m.link("/proc/42/fd/3", "/dev/nvme0n1p1")
		}},
		{"controller", "has opened /dev/nvme0:", func(m *machine) {
			m.create(fileOf(first, "nvme/nvme0/uevent"), "MAJOR=246\nDEVNAME=nvme0\nNVME_TRTYPE=pcie")
			m.link("/proc/42/fd/3", "/dev/nvme0")
		}},
		{"loop device", "for /dev/loop2", func(m *machine) { m.create("/sys/class/block/loop2/loop/backing_file", "/dev/nvme0n1") }},
		{"in a guest", "another process has it", func(m *machine) {
			m.setDriver(first, vfioDriver)
			m.failures["/dev/vfio/7"] = unix.EBUSY
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newMachine(t)
			c.change(m)

			_, err := m.Take([]string{first})
			wantError(t, err, c.want)
			if len(m.writes) > 0 {
				t.Errorf("the device was changed: %q", m.writes)
			}
		})
	}
}

func TestTakeBindsAndResets(t *testing.T) {
	fromDriver := []string{"driver_override=vfio-pci", "unbind=" + first, "drivers_probe=" + first, "reset=1"}
	for _, c := range []struct {
		name   string
		change func(*machine)
		want   []string
	}{
		{"idle disk", func(*machine) {}, fromDriver},
		{"interface that is down", func(m *machine) { m.addInterface(first, "0x1002") }, fromDriver},
		{"group with a bridge", func(m *machine) { m.add(second, "0x060400", "pcieport", "7") }, fromDriver},
		{"no driver", func(m *machine) { m.setDriver(first, "") }, []string{"driver_override=vfio-pci", "drivers_probe=" + first, "reset=1"}},
		{"variant of vfio-pci", func(m *machine) { m.setDriver(first, "mlx5_vfio_pci") }, []string{"reset=1"}},
		{"console that the operator has bound", func(m *machine) {
			m.setDriver(first, vfioDriver)
			m.create(fileOf(first, "boot_vga"), "1")
		}, []string{"reset=1"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newMachine(t)
			c.change(m)
			if reasons := m.Unusable([]string{first}); len(reasons)+len(m.writes) > 0 {
				t.Errorf("the check has returned %v, and written %q", reasons, m.writes)
			}

			files, err := m.Take([]string{first})
			m.must(err)
			if want := []string{m.path("/dev/vfio/vfio"), m.path("/dev/vfio/7")}; !slices.Equal(files, want) {
				t.Errorf("got the files %q, want %q", files, want)
			}
			if !slices.Equal(m.writes, c.want) {
				t.Errorf("got the writes %q, want %q", m.writes, c.want)
			}
		})
	}
}

func TestOneRefusalLeavesAllDevicesToHost(t *testing.T) {
	m := newMachine(t)
	m.add(second, "0x030000", "amdgpu", "8")

	_, err := m.Take([]string{first, second})
	wantError(t, err, "can't pass the device "+second)
	if len(m.writes) > 0 {
		t.Errorf("the host was changed: %q", m.writes)
	}
}

func TestDeviceInGuestLeavesOtherDevicesToHost(t *testing.T) {
	m := newMachine(t)
	m.add(second, "0x030000", vfioDriver, "8")
	m.failures["/dev/vfio/8"] = unix.EBUSY

	_, err := m.Take([]string{first, second})
	wantError(t, err, "another process has it")
	if len(m.writes) > 0 {
		t.Errorf("the host was changed: %q", m.writes)
	}
}

func TestFailedBindReturnsDeviceToHost(t *testing.T) {
	m := newMachine(t)
	m.vfioRejects = true

	_, err := m.Take([]string{first})
	wantError(t, err, "has rejected it")
	if got := m.driverOf(first); got != "nvme" {
		t.Errorf("the device has the driver %q, want nvme", got)
	}
}

func TestFailedResetRefusesDevice(t *testing.T) {
	m := newMachine(t)
	m.failures[fileOf(first, "reset")] = unix.ENOTTY

	_, err := m.Take([]string{first})
	wantError(t, err, "its reset has failed")
}

func TestOnlyFirstDeviceOfGroupIsUsable(t *testing.T) {
	m := newMachine(t)
	m.setDriver(first, vfioDriver)
	m.add(second, "0x040300", vfioDriver, "7")

	reasons := m.Unusable([]string{second, first})
	m.must(reasons[first])
	wantError(t, reasons[second], "group 7 with "+first)
}
