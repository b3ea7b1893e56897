package qemu

import (
	"cmp"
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
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/runner/isolate"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage/templates"
)

// templateGuest is the QEMU that boots a template. The process has only descriptors, and ends with the daemon.
// So a crash leaves nothing behind.
type templateGuest struct {
	files []*os.File // from descriptor 3 on
	conns []net.Conn
	err   error // the first failure to open one of them

	monitor, agent net.Conn
}

// pass gives QEMU a descriptor, and returns its number there.
func (g *templateGuest) pass(fd int, err error) int {
	g.err = cmp.Or(g.err, err)
	if err == nil {
		g.files = append(g.files, os.NewFile(uintptr(fd), "template"))
	}
	return 2 + len(g.files)
}

// passCopy gives QEMU a file in memory with the content of another file, and returns its path there.
func (g *templateGuest) passCopy(path string) string {
	fd := g.pass(unix.MemfdCreate("copy", unix.MFD_CLOEXEC))
	from, err := os.Open(path)
	g.err = cmp.Or(g.err, err)
	if g.err == nil {
		_, g.err = io.Copy(g.files[fd-3], from)
	}
	from.Close()
	return pathOfFD(fd)
}

// passSocket gives QEMU one end of a connection, and stores the other in conn.
func (g *templateGuest) passSocket(conn *net.Conn) int {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		own := os.NewFile(uintptr(pair[0]), "template")
		defer own.Close()
		*conn, err = net.FileConn(own)
		if err == nil {
			g.conns = append(g.conns, *conn)
		} else {
			unix.Close(pair[1])
		}
	}
	return g.pass(pair[1], err)
}

// passTap gives QEMU a tap that stays down. Only a tap lets the guest negotiate offloading.
func (g *templateGuest) passTap() int {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err == nil {
		request, _ := unix.NewIfreq("template%d") // the name is short enough
		request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
		g.err = cmp.Or(g.err, os.NewSyscallError("create a tap", unix.IoctlIfreq(fd, unix.TUNSETIFF, request)))
	}
	return g.pass(fd, err)
}

func (g *templateGuest) close() {
	for _, f := range g.files {
		f.Close()
	}
	for _, c := range g.conns {
		c.Close()
	}
}

// replaceBackends replaces the sockets, logs and taps in a command line. The devices stay those of a VM.
func (g *templateGuest) replaceBackends(argv []string) []string {
	for i, option := range argv[:len(argv)-1] {
		fields := strings.Split(argv[i+1], ",") // a kind, an id, and more
		switch value := &argv[i+1]; {
		case option == "-qmp":
			argv[i] = "-mon"
			*value = "chardev=qmp,mode=control"
		case option == "-chardev" && fields[1] == "id=ag":
			*value = fmt.Sprint("socket,id=ag,fd=", g.passSocket(&g.agent))
		case option == "-chardev":
			*value = "file,path=/dev/null," + fields[1]
		case option == "-netdev" && fields[0] == "tap":
			*value = fmt.Sprintf("tap,%s,fd=%d", fields[1], g.passTap())
		case option == "-netdev":
			*value = fmt.Sprintf("hubport,%s,hubid=%d", fields[1], i)
		}
	}
	return append(argv, "-chardev", fmt.Sprint("socket,id=qmp,fd=", g.passSocket(&g.monitor)))
}

// bootTemplate boots a guest with placeholders in memory, and returns the state of its devices.
func (m Machine) bootTemplate(ctx context.Context, b driver.Boot, user *shim.User, memory *os.File) ([]byte, error) {
	g := new(templateGuest)
	defer g.close()
	b.Kernel, b.Initrd, b.Disks = g.passCopy(b.Kernel), g.passCopy(b.Initrd), slices.Clone(b.Disks)
	for i := range b.Disks {
		b.Disks[i].Path = g.passCopy(os.DevNull)
	}
	argv, err := m.buildArgv(b)
	if err != nil {
		return nil, err
	}
	argv = append(g.replaceBackends(argv), m.fileMemoryArgs(b, g.pass(unix.FcntlInt(memory.Fd(), unix.F_DUPFD_CLOEXEC, 0)), "share=on")...)
	if g.err != nil {
		return nil, g.err
	}
	var process sync.WaitGroup
	defer process.Wait()
	ctx, cancel := context.WithTimeout(ctx, 2*testBootTimeout)
	defer cancel()
	ctx, ended := context.WithCancelCause(ctx)
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Env = []string{"PATH=/usr/bin:/bin"}
	cmd.ExtraFiles = g.files
	process.Go(func() {
		out, err := isolate.OutputAs(user, cmd)
		ended(fmt.Errorf("QEMU has ended (%v): %s", err, driver.LastLines(string(out), 2, 400)))
		g.close()
	})
	state, err := g.saveWhenReady(ctx, len(b.Disks))
	if err != nil {
		return nil, cmp.Or(context.Cause(ctx), err)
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
	err = c.Execute(ctx, "stop", nil, nil)
	// The interrupt of each resize stays pending. So each guest from the template first reads the sizes of its real disks.
	for i := range disks {
		err = cmp.Or(err, c.Execute(ctx, "block_resize", map[string]any{"device": driveID(i), "size": 512}, nil))
	}
	if err := cmp.Or(err, c.SkipFileMemory(ctx, true)); err != nil {
		return nil, err
	}
	return c.ReadGuest(ctx, templates.MaxState)
}

// awaitAgent returns when the agent has responded, and is idle again.
func (g *templateGuest) awaitAgent(ctx context.Context, c *qmp.Client) error {
	up := make(chan error, 1)
	go func() { up <- agent.NewClient(g.agent).SetIdentity(ctx, nil, agent.Restored{}) }()
	watch := bootWatch{s: &Session{log: slog.New(slog.DiscardHandler)}, until: time.Now().Add(testBootTimeout)}
	for {
		select {
		case err := <-up:
			time.Sleep(100 * time.Millisecond)
			return err
		case <-time.After(sessionTick):
			watch.resetIfStuck(ctx, c)
		}
	}
}
