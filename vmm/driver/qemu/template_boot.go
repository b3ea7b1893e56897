package qemu

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/executor/isolate"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage/templates"
)

// templateGuest is the QEMU that boots a template. The process has only descriptors, and ends with the daemon.
// So a crash leaves nothing behind.
type templateGuest struct {
	files []*os.File // QEMU's descriptors, from firstExtraFD on
	conns []net.Conn

	monitor, agent net.Conn
}

// firstExtraFD is the number of the first of exec.Cmd.ExtraFiles in the child.
const firstExtraFD = 3

// pass gives QEMU a descriptor, and returns the file and its number there. The guest owns the descriptor.
func (g *templateGuest) pass(fd int) (file *os.File, childFD int) {
	file = os.NewFile(uintptr(fd), "template")
	childFD = firstExtraFD + len(g.files)
	g.files = append(g.files, file)
	return file, childFD
}

// passCopy gives QEMU a file in memory with the content of another file, and returns its path there.
func (g *templateGuest) passCopy(path string) (string, error) {
	fd, err := unix.MemfdCreate("copy", unix.MFD_CLOEXEC)
	if err != nil {
		return "", err
	}
	to, childFD := g.pass(fd)

	from, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer from.Close()
	if _, err := io.Copy(to, from); err != nil {
		return "", err
	}
	return pathOfFD(childFD), nil
}

// passSocket gives QEMU one end of a connection. The results are the other end, and the number of QEMU's.
func (g *templateGuest) passSocket() (conn net.Conn, childFD int, err error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, 0, err
	}
	_, childFD = g.pass(pair[1])

	own := os.NewFile(uintptr(pair[0]), "template")
	defer own.Close() // FileConn has a duplicate
	conn, err = net.FileConn(own)
	if err != nil {
		return nil, 0, err
	}
	g.conns = append(g.conns, conn)
	return conn, childFD, nil
}

// passTap gives QEMU a tap that stays down, and returns its number there. Only a tap lets the guest negotiate
// offloading.
func (g *templateGuest) passTap() (int, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}

	request, _ := unix.NewIfreq("template%d") // the name is short enough
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		_ = unix.Close(fd)
		return 0, os.NewSyscallError("create a tap", err)
	}

	_, childFD := g.pass(fd)
	return childFD, nil
}

// close releases all descriptors, and may be called again. None of the files is on a disk of a VM.
func (g *templateGuest) close() {
	for _, file := range g.files {
		_ = file.Close()
	}
	for _, conn := range g.conns {
		conn.Close()
	}
}

// buildArgv returns the command line of a QEMU that boots b with the ends of its memory in two files, and opens all that it needs.
func (g *templateGuest) buildArgv(m Machine, b driver.Boot, memory templates.Parts) ([]string, error) {
	b, err := g.passBootFiles(b)
	if err != nil {
		return nil, err
	}
	argv, err := m.buildArgv(b)
	if err != nil {
		return nil, err
	}
	argv, err = g.replaceBackends(argv)
	if err != nil {
		return nil, err
	}

	files := map[string]string{}
	for i, block := range []string{bottomBlock, topBlock} {
		duplicate, err := unix.FcntlInt(memory[i].Fd(), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return nil, err
		}
		_, childFD := g.pass(duplicate)
		files[block] = mapFD(childFD, "share=on")
	}
	return append(argv, m.memoryBlockArgs(b, files)...), nil
}

// passBootFiles gives QEMU the kernel, the initrd and an empty file for each disk. The result is b with their paths.
func (g *templateGuest) passBootFiles(b driver.Boot) (driver.Boot, error) {
	var err error
	b.Kernel, err = g.passCopy(b.Kernel)
	if err != nil {
		return driver.Boot{}, err
	}
	b.Initrd, err = g.passCopy(b.Initrd)
	if err != nil {
		return driver.Boot{}, err
	}

	b.Disks = slices.Clone(b.Disks)
	for i := range b.Disks {
		b.Disks[i].Path, err = g.passCopy(os.DevNull)
		if err != nil {
			return driver.Boot{}, err
		}
	}
	return b, nil
}

// replaceBackends replaces the sockets, logs and taps in a command line. The devices stay those of a VM.
func (g *templateGuest) replaceBackends(argv []string) ([]string, error) {
	for i := 0; i+1 < len(argv); i++ {
		var err error
		switch argv[i] {
		case "-qmp":
			argv[i+1] = "chardev:qmp"
		case "-chardev":
			argv[i+1], err = g.replaceChardev(argv[i+1])
		case "-netdev":
			argv[i+1], err = g.replaceNetdev(argv[i+1], i)
		}
		if err != nil {
			return nil, err
		}
	}

	monitor, monitorFD, err := g.passSocket()
	if err != nil {
		return nil, err
	}
	g.monitor = monitor
	return append(argv, "-chardev", fmt.Sprintf("socket,id=qmp,fd=%d", monitorFD)), nil
}

// replaceChardev connects the agent's port to g.agent, and discards the output of all other ports.
func (g *templateGuest) replaceChardev(value string) (string, error) {
	_, id := splitBackend(value)
	if id != "id=ag" {
		return "file,path=/dev/null," + id, nil
	}

	conn, childFD, err := g.passSocket()
	if err != nil {
		return "", err
	}
	g.agent = conn
	return fmt.Sprintf("socket,%s,fd=%d", id, childFD), nil
}

// replaceNetdev returns a backend that leads nowhere. hubID must differ for each interface.
func (g *templateGuest) replaceNetdev(value string, hubID int) (string, error) {
	kind, id := splitBackend(value)
	if kind != "tap" {
		return fmt.Sprintf("hubport,%s,hubid=%d", id, hubID), nil
	}

	childFD, err := g.passTap()
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("tap,%s,fd=%d", id, childFD), nil
}

// splitBackend returns the first two fields of a value such as "socket,id=con,path=/run/con".
func splitBackend(value string) (kind, id string) {
	fields := strings.Split(value, ",")
	return fields[0], fields[1]
}

// bootTemplate boots a guest with placeholders in memory, and returns the state of its devices.
func (m Machine) bootTemplate(ctx context.Context, b driver.Boot, user *shim.User, memory templates.Parts) ([]byte, error) {
	guest := new(templateGuest)
	defer guest.close()
	argv, err := guest.buildArgv(m, b, memory)
	if err != nil {
		return nil, fmt.Errorf("prepare the guest of a template: %w", err)
	}

	// On return, the end of ctx kills QEMU, and then we wait for its exit.
	var process sync.WaitGroup
	defer process.Wait()
	ctx, cancel := context.WithTimeout(ctx, 2*testBootTimeout)
	defer cancel()
	ctx, reportExit := context.WithCancelCause(ctx)

	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Env = []string{driver.HypervisorPath}
	cmd.ExtraFiles = guest.files
	process.Go(func() {
		out, err := isolate.OutputAs(user, cmd)
		reportExit(fmt.Errorf("QEMU has ended (%v): %s", err, driver.LastLines(string(out), 2, 400)))
		guest.close()
	})

	state, err := guest.saveWhenReady(ctx, len(b.Disks))
	if err != nil {
		// QEMU's exit or the timeout explains more than the request that has failed because of it.
		if cause := context.Cause(ctx); cause != nil {
			return nil, cause
		}
		return nil, err
	}
	return state, nil
}

// saveWhenReady waits until the agent needs its identity, and saves the guest.
func (g *templateGuest) saveWhenReady(ctx context.Context, disks int) ([]byte, error) {
	c, err := qmp.NewClient(ctx, g.monitor, nil)
	if err != nil {
		return nil, err
	}
	if err := g.awaitAgent(ctx, c); err != nil {
		return nil, err
	}
	if err := c.Execute(ctx, "stop", nil, nil); err != nil {
		return nil, err
	}

	// The interrupt of each resize stays pending. So each guest from the template first reads the sizes of its real disks.
	const sectorBytes = 512
	for i := range disks {
		resize := map[string]any{"device": driveID(i), "size": sectorBytes}
		if err := c.Execute(ctx, "block_resize", resize, nil); err != nil {
			return nil, err
		}
	}

	// The ends of the memory are already in the template's files.
	if err := c.SkipFileMemory(ctx, true); err != nil {
		return nil, err
	}
	return c.ReadGuest(ctx, templates.MaxState)
}

// awaitAgent returns when the agent has responded, and is idle again.
func (g *templateGuest) awaitAgent(ctx context.Context, c *qmp.Client) error {
	responded := make(chan error, 1)
	go func() {
		// Without an identity, the call only waits for the agent.
		responded <- agent.NewClient(g.agent).SetIdentity(ctx, nil, agent.Restored{})
	}()

	silent := &Monitor{log: slog.New(slog.DiscardHandler)}
	watch := bootWatch{monitor: silent, until: time.Now().Add(testBootTimeout)}
	for {
		select {
		case err := <-responded:
			time.Sleep(100 * time.Millisecond) // lets the agent become idle
			return err
		case <-time.After(monitorTick):
			watch.resetIfStuck(ctx, c)
		}
	}
}
