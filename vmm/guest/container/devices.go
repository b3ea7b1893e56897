package container

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// device is a device that a confined container may open.
type device struct {
	path         string // empty: the container gets no file for it
	mode         uint32 // with the type
	major, minor int32
	isReadOnly   bool
}

const (
	anyMinor  = -1
	openToAll = unix.S_IFCHR | 0o666
)

// defaultDevices are those of Docker.
var defaultDevices = []device{
	{path: "/dev/null", mode: openToAll, major: 1, minor: 3},
	{path: "/dev/zero", mode: openToAll, major: 1, minor: 5},
	{path: "/dev/full", mode: openToAll, major: 1, minor: 7},
	{path: "/dev/random", mode: openToAll, major: 1, minor: 8},
	{path: "/dev/urandom", mode: openToAll, major: 1, minor: 9},
	{path: "/dev/tty", mode: openToAll, major: 5, minor: 0},
	{mode: openToAll, major: 5, minor: 2},          // /dev/pts/ptmx
	{mode: openToAll, major: 136, minor: anyMinor}, // /dev/pts/N
	{mode: openToAll, major: 10, minor: 200},       // /dev/net/tun, which VPN images create, and which needs NET_ADMIN
}

// devicesOf returns all devices of a confined container.
func (g *Guest) devicesOf(c *Container) ([]device, error) {
	var added []device
	for _, path := range c.Devices {
		added = append(added, device{path: path})
	}
	for _, disk := range c.RawDisks {
		added = append(added, device{path: g.devices[disk.Name], isReadOnly: disk.ReadOnly})
	}

	all := slices.Clone(defaultDevices)
	for _, d := range added {
		var st unix.Stat_t
		if err := unix.Stat(d.path, &st); err != nil || st.Rdev == 0 {
			return nil, fmt.Errorf("the guest has no device %s", d.path)
		}
		d.mode = st.Mode
		d.major = int32(unix.Major(st.Rdev))
		d.minor = int32(unix.Minor(st.Rdev))
		all = append(all, d)
	}
	return all, nil
}

// mountOwnDevices mounts a /dev that has only some devices.
func mountOwnDevices(devices []device) error {
	if err := mountAt("tmpfs", "/dev", "tmpfs", unix.MS_NOSUID, "mode=755,size=64m"); err != nil {
		return err
	}
	if err := errors.Join(os.Symlink("pts/ptmx", "/dev/ptmx"), linkDevices()); err != nil {
		return err
	}

	defer unix.Umask(unix.Umask(0)) // of only this thread
	for _, d := range devices {
		if d.path == "" {
			continue
		}
		if err := os.MkdirAll(filepath.Dir(d.path), 0o755); err != nil {
			return err
		}
		err := unix.Mknod(d.path, d.mode, int(unix.Mkdev(uint32(d.major), uint32(d.minor))))
		if err != nil && err != unix.EEXIST {
			return fmt.Errorf("create the device %s: %w", d.path, err)
		}
	}
	return nil
}

// deviceLinks has the targets of the symbolic links in /dev.
var deviceLinks = map[string]string{
	"/dev/fd":     "/proc/self/fd",
	"/dev/stdin":  "/proc/self/fd/0",
	"/dev/stdout": "/proc/self/fd/1",
	"/dev/stderr": "/proc/self/fd/2",
	"/dev/core":   "/proc/kcore",
}

func linkDevices() error {
	for link, target := range deviceLinks {
		if err := os.Symlink(target, link); err != nil {
			return err
		}
	}
	return nil
}

// instruction is a struct bpf_insn. A library for eBPF would be in the memory of every guest.
type instruction struct {
	code      uint8
	registers uint8 // source<<4 | destination
	offset    int16
	value     int32
}

// The registers of a filter of devices. The context is a struct bpf_cgroup_dev_ctx.
const (
	resultRegister = iota
	contextRegister
	typeRegister
	accessRegister
	majorRegister
	minorRegister
)

// deviceFilter returns a program that allows some devices. As in Docker, it also allows to create a file for any device.
func deviceFilter(devices []device) []instruction {
	load := func(register, size uint8, offset int16) instruction {
		return instruction{code: unix.BPF_LDX | unix.BPF_MEM | size, registers: contextRegister<<4 | register, offset: offset}
	}
	compute := func(register, operation uint8, value int32) instruction {
		return instruction{code: unix.BPF_ALU64 | operation, registers: register, value: value}
	}
	require := func(register uint8, value int32) instruction {
		return instruction{code: unix.BPF_JMP | unix.BPF_JNE, registers: register, value: value}
	}
	exit := instruction{code: unix.BPF_JMP | unix.BPF_EXIT}

	program := []instruction{
		load(typeRegister, unix.BPF_H, 0),
		load(accessRegister, unix.BPF_W, 0),
		compute(accessRegister, unix.BPF_RSH, 16),
		load(majorRegister, unix.BPF_W, 4),
		load(minorRegister, unix.BPF_W, 8),
		compute(resultRegister, unix.BPF_MOV, 1),
	}
	allowIf := func(tests ...instruction) {
		for i, test := range tests {
			test.offset = int16(len(tests) - i) // to the next rule
			program = append(program, test)
		}
		program = append(program, exit)
	}

	allowIf(require(accessRegister, unix.BPF_DEVCG_ACC_MKNOD))
	for _, d := range devices {
		kind := int32(unix.BPF_DEVCG_DEV_CHAR)
		if d.mode&unix.S_IFMT == unix.S_IFBLK {
			kind = unix.BPF_DEVCG_DEV_BLOCK
		}
		tests := []instruction{require(typeRegister, kind), require(majorRegister, d.major)}
		if d.minor != anyMinor {
			tests = append(tests, require(minorRegister, d.minor))
		}
		if d.isReadOnly {
			tests = append(tests, require(accessRegister, unix.BPF_DEVCG_ACC_READ))
		}
		allowIf(tests...)
	}
	return append(program, compute(resultRegister, unix.BPF_MOV, 0), exit)
}

// allowOnly keeps the processes of a cgroup from opening other devices, such as the disks and the agent's ports.
func (c cgroup) allowOnly(devices []device) error {
	dir, err := os.Open(string(c))
	if err != nil {
		return err
	}
	defer dir.Close()

	filter := deviceFilter(devices)
	program, err := callBPF(unix.BPF_PROG_LOAD, &struct {
		kind, length uint32
		instructions *instruction
		license      *byte
	}{unix.BPF_PROG_TYPE_CGROUP_DEVICE, uint32(len(filter)), &filter[0], new(byte)})
	if err != nil {
		return fmt.Errorf("load the filter of devices: %w", err)
	}
	defer unix.Close(program)

	attachment := struct{ target, program, kind uint32 }{uint32(dir.Fd()), uint32(program), unix.BPF_CGROUP_DEVICE}
	if _, err := callBPF(unix.BPF_PROG_ATTACH, &attachment); err != nil {
		return fmt.Errorf("attach the filter of devices: %w", err)
	}
	return nil
}

func callBPF[T any](command uintptr, attributes *T) (int, error) {
	for {
		result, _, errno := unix.Syscall(unix.SYS_BPF, command, uintptr(unsafe.Pointer(attributes)), unsafe.Sizeof(*attributes))
		if errno == 0 {
			return int(result), nil
		}
		if errno != unix.EAGAIN { // the verifier gives up at each signal
			return 0, errno
		}
	}
}
