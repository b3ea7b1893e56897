//go:build linux && amd64

package pid1

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/boot"
)

// ServiceName is the agent's name as a service of another system, and the serial of the disk that has it.
const ServiceName = "blixard-agent"

// ServeAgent serves the agent's port, and returns only if the port is missing or cannot be opened.
func ServeAgent(out *Console, p boot.Params, server *agent.Server) {
	if p.Vsock {
		out.Printf("error: agent port: %v", serveVsock(server))
		return
	}

	serial, err := openPort(agent.Port.Name)
	if errors.Is(err, errNoPort) {
		return
	}
	if err != nil {
		out.Printf("error: agent port: %v", err)
		return
	}
	changed := make(chan os.Signal, 1)
	if err := serial.notifyChanges(changed); err != nil {
		out.Printf("error: agent port: %v", err)
		return
	}

	// Serve returns io.EOF while no host is connected, so each round waits for a change.
	for {
		if err := server.Serve(serial); err != io.EOF {
			out.Printf("error: agent port: %v", err)
		}
		select {
		case <-changed:
		case <-time.After(2 * time.Second): // the driver does not always send its signal
		}
	}
}

// OpenOutput opens a channel that the VM's shim stores. A write returns when the host has the data.
func OpenOutput(p boot.Params, c agent.Channel, token string) (io.Writer, error) {
	if p.Vsock {
		dial := func() (io.ReadWriteCloser, error) { return dialHost(c.Vsock, token) }
		w := &confirmedWriter{dial: dial}
		if err := w.connect(); err != nil {
			return w, fmt.Errorf("connect to vsock port %d of the host: %w", c.Vsock, err)
		}
		return w, nil
	}

	serial, err := openPort(c.Name)
	if err != nil {
		return serial, fmt.Errorf("open the port %s: %w", c.Name, err)
	}
	return serial, nil
}

// findPort returns the device of the virtio-serial port with that name, or "".
func findPort(class, name string) string {
	nameFiles, _ := filepath.Glob(filepath.Join(class, "*", "name"))
	for _, file := range nameFiles {
		content, err := os.ReadFile(file)
		if err == nil && strings.TrimSpace(string(content)) == name {
			return "/dev/" + filepath.Base(filepath.Dir(file))
		}
	}
	return ""
}

// port is the descriptor of a virtio-serial port. Go's poller does not work with these devices, so
// all calls block.
type port int

var errNoPort = errors.New("the machine does not have this port")

// openPort opens the port with a name, and waits about a minute for it to appear.
func openPort(name string) (port, error) {
	for wait := 2 * time.Millisecond; wait < 15*time.Second; wait += wait / 4 {
		if path := findPort("/sys/class/virtio-ports", name); path != "" {
			fd, err := unix.Open(path, unix.O_RDWR|unix.O_CLOEXEC, 0)
			return port(fd), err
		}
		time.Sleep(wait)
	}
	return -1, errNoPort
}

// notifyChanges sends to a channel when a host connects or disconnects.
func (p port) notifyChanges(changed chan<- os.Signal) error {
	signal.Notify(changed, unix.SIGIO)
	if _, err := unix.FcntlInt(uintptr(p), unix.F_SETOWN, os.Getpid()); err != nil {
		return err
	}
	_, err := unix.FcntlInt(uintptr(p), unix.F_SETFL, unix.O_RDWR|unix.O_ASYNC)
	return err
}

// Read returns io.EOF while no host is connected.
func (p port) Read(b []byte) (int, error) {
	for {
		n, err := unix.Read(int(p), b)
		switch {
		case err == unix.EINTR || err == unix.EAGAIN:
			continue
		case err != nil:
			return 0, err
		case n == 0:
			return 0, io.EOF
		}
		return n, nil
	}
}

// Write blocks while no host is connected.
func (p port) Write(b []byte) (written int, err error) {
	for written < len(b) {
		n, err := unix.Write(int(p), b[written:])
		switch err {
		case nil:
			written += n
		case unix.EINTR:
			continue
		case unix.ENOMEM: // the driver needs contiguous memory
			time.Sleep(10 * time.Millisecond)
		default:
			return written, err
		}
	}
	return written, nil
}
