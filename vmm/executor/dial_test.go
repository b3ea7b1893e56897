package executor

import (
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
)

// A hypervisor cannot redirect the daemon's requests by replacing its socket with a symlink, a file
// or another process's socket.
func TestDialHypervisorRejectsReplacedSocket(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only root can run VMs as other users")
	}
	b := fakeBench(t, firecrackerKind)
	i := newInstance("1-5", 1)
	other := newInstance("1-6", 1)
	a := b.fakeVM(firecrackerKind, i.UID, "blixard.tick=50ms")
	b.must(vmm.Start, i, a)
	b.must(vmm.Start, other, b.fakeVM(firecrackerKind, other.UID, "blixard.tick=50ms"))
	b.awaitReady(i)
	b.awaitReady(other)
	at := filepath.Join(b.h.paths.runOf(i.UID), driver.HypervisorDir, driver.APISocket)
	kept := at + "-kept"
	if err := os.Rename(at, kept); err != nil {
		t.Fatal(err)
	}
	refused := func(what, why string) {
		t.Helper()
		err := b.doVerb(vmm.Pause, i, a)
		if err == nil || !strings.Contains(err.Error(), why) {
			t.Errorf("%s: %v", what, err)
		}
		if _, err := driver.DialHypervisor(t.Context(), filepath.Join(b.h.paths.runOf(i.UID), driver.APISocket)); !errors.Is(err, driver.ErrWrongPeer) {
			t.Errorf("%s: %v", what, err)
		}
		if err := os.Remove(at); err != nil {
			t.Fatal(err)
		}
	}

	if err := os.Symlink(filepath.Join(b.h.paths.runOf(other.UID), driver.HypervisorDir, driver.APISocket), at); err != nil {
		t.Fatal(err)
	}
	refused("a link to another VM's", "is not a socket")
	if err := os.WriteFile(at, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	refused("a file", "is not a socket")

	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: at, Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	l.SetUnlinkOnClose(false)
	refused("the socket of another user", "of user 0 listens there")
	l.Close()

	user := readUser(t, b.h.paths.stateOf(i.UID)).UID
	stranger := exec.Command(b.cfg.Programs[firecrackerKind], "--id", "x", "--api-sock", at)
	stranger.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: user, Gid: 262144}}
	if err := stranger.Start(); err != nil {
		t.Fatal(err)
	}
	defer stranger.Process.Kill()
	for end := time.Now().Add(waitTimeout); ; time.Sleep(10 * time.Millisecond) {
		if _, err := net.Dial("unix", at); err == nil {
			break
		} else if time.Now().After(end) {
			t.Fatal(err)
		}
	}
	refused("the socket of another process", "is not a child of")

	if err := os.Rename(kept, at); err != nil {
		t.Fatal(err)
	}
	b.must(vmm.Pause, i, a)
	b.mu.Lock()
	seen := b.seen
	b.mu.Unlock()
	for _, r := range seen { // all reports so far
		for _, r := range r.Reports {
			if r.Instance == other && r.Paused {
				t.Error("another VM was paused")
			}
		}
	}
	b.awaitConsole(other.UID, "tick 2 ")
	for _, i := range []struct{ uid string }{{i.UID}, {other.UID}} {
		b.must(vmm.Kill, newInstance(i.uid, 1), nil)
		b.must(vmm.Remove, newInstance(i.uid, 1), nil)
	}
}
