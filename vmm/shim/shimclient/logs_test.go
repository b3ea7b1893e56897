package shimclient

import (
	"encoding/binary"
	"io"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
)

// A hypervisor's own log, such as the events of cloud-hypervisor, stays within its limit at every
// moment. A guest can make it grow fast.
func TestHypervisorLogIsBounded(t *testing.T) {
	h := newHost(t)
	dir := t.TempDir()
	log := shim.Log{File: filepath.Join(dir, "events"), Pipe: filepath.Join(dir, "events.pipe"), Keep: 64 << 10}
	if err := unix.Mkfifo(log.Pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	start := h.program("sh", "-c", "exec cat /dev/zero >"+log.Pipe)
	start.Logs = []shim.Log{log}
	s := h.spawn(start)
	h.eventually("64 MiB were written", func() bool {
		st, err := os.Stat(log.File)
		if err != nil {
			return false
		}
		if used := st.Sys().(*syscall.Stat_t).Blocks * 512; used > log.Keep+log.Keep/4+4096 {
			t.Fatalf("the log uses %d bytes", used)
		}
		return st.Size() > 64<<20
	})
	if err := Sweep(s.Dir()); err != nil {
		t.Error(err)
	}
}

// A guest that has lost its connection, as after a snapshot, continues its log on another one. Other users
// of the guest don't have the token, and can't write to the log.
func TestLogSocketConfirmsStoredData(t *testing.T) {
	h := newHost(t)
	log := shim.Log{File: filepath.Join(h.run, "log"), Socket: filepath.Join(h.run, "log.sock"), Token: "secret", Keep: 64 << 10}
	start := h.program("sleep", "1000")
	start.Logs = []shim.Log{log}
	h.spawn(start)
	want := ""
	for _, text := range []string{"a", "b"} {
		c, err := net.Dial("unix", log.Socket)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		var confirmed uint32
		if _, err := io.WriteString(c, log.Token+text); err != nil || binary.Read(c, binary.BigEndian, &confirmed) != nil || confirmed != 1 {
			t.Fatalf("%d bytes are confirmed (%v)", confirmed, err)
		}
		stranger, err := net.Dial("unix", log.Socket)
		if err != nil {
			t.Fatal(err)
		}
		defer stranger.Close()
		_, _ = io.WriteString(stranger, "guess? forged")
		if answer, _ := io.ReadAll(stranger); len(answer) > 0 {
			t.Errorf("a connection without the token gets %q", answer)
		}
		want += text
		if got, err := os.ReadFile(log.File); string(got) != want {
			t.Errorf("the log has %q (%v), want %q", got, err, want)
		}
	}
}

func TestStdinPassesAllBytes(t *testing.T) {
	const input = "a\x03\r\x04\n\x7f"
	for terminal, check := range map[bool]string{false: "test -p /dev/stdin", true: "test -t 0"} {
		h := newHost(t)
		out := filepath.Join(h.run, "out")
		start := h.program("sh", "-c", check+" && head -c 6 >"+out)
		start.Stdin = shim.Stdin{Pipe: filepath.Join(h.run, "input"), Terminal: terminal}
		if err := unix.Mkfifo(start.Stdin.Pipe, 0o600); err != nil {
			t.Fatal(err)
		}
		s := h.spawn(start)
		if err := os.WriteFile(start.Stdin.Pipe, []byte(input), 0); err != nil {
			t.Fatal(err)
		}
		h.wait(s)
		if got, err := os.ReadFile(out); string(got) != input {
			t.Errorf("terminal %t: the program has read %q (%v)", terminal, got, err)
		}
	}
}
