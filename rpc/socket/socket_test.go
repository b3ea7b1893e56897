package socket

import (
	"bufio"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func mustListen(t *testing.T, c Config) *Listener {
	t.Helper()
	c.Log = slog.New(slog.DiscardHandler)
	l, err := Listen(c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

// serveGreeting answers every connection with one line.
func serveGreeting(l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		switch c := c.(type) {
		case *Conn:
			io.WriteString(c, "hello\n")
		case *RefusedConn:
			io.WriteString(c, c.Reason.Error())
		}
		c.Close()
	}
}

func readGreeting(t *testing.T, path string) string {
	t.Helper()
	c, err := net.Dial("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	line, _ := bufio.NewReader(c).ReadString('\n')
	return line
}

func TestRefusedProcessIsNotServed(t *testing.T) {
	var asked Peer
	refuse := errors.New("not this one")
	l := mustListen(t, Config{Dir: t.TempDir(), Refuse: func(p Peer) error { asked = p; return refuse }})
	path := l.Addr().String()
	go serveGreeting(l)
	if line := readGreeting(t, path); line != "not this one" {
		t.Errorf("a refused process read %q", line)
	}
	if asked.PID != os.Getpid() || asked.UID != uint32(os.Getuid()) {
		t.Errorf("asked about %+v, want this process", asked)
	}
	refuse = nil
	if line := readGreeting(t, path); line != "hello\n" {
		t.Errorf("an admitted process read %q", line)
	}
}

func TestSocketHasOneDaemon(t *testing.T) {
	dir := t.TempDir()
	l := mustListen(t, Config{Dir: dir})
	if _, err := Listen(Config{Dir: dir}); !errors.Is(err, ErrInUse) {
		t.Errorf("a second daemon got %v", err)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Lstat(filepath.Join(dir, Name)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the socket is left: %v", err)
	}
	// A killed daemon leaves its socket.
	left, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(dir, Name), Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	left.SetUnlinkOnClose(false)
	left.Close()
	l = mustListen(t, Config{Dir: dir})
	go serveGreeting(l)
	if line := readGreeting(t, l.Addr().String()); line != "hello\n" {
		t.Errorf("read %q", line)
	}
}

func TestListenRejectsDirectoryOfAnotherUser(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("only root can give a directory away")
	}
	above := t.TempDir()
	dir := filepath.Join(above, "run")
	if err := errors.Join(os.Mkdir(dir, 0o777), os.Chown(dir, 12345, 12345)); err != nil {
		t.Fatal(err)
	}
	if err := CheckDir(dir); err != nil {
		t.Errorf("only root can create a directory there: %v", err)
	}
	if err := os.Chmod(above, 0o1777); err != nil {
		t.Fatal(err)
	}
	if _, err := Listen(Config{Dir: dir}); err == nil || !strings.Contains(err.Error(), "belongs to user 12345") {
		t.Errorf("a directory that anybody could create: %v", err)
	}
}

func TestSocketModes(t *testing.T) {
	for group, want := range map[string]os.FileMode{"": 0o600, "no-such-group": 0o600, "root": 0o660} {
		if group == "root" && os.Getuid() != 0 {
			continue
		}
		dir := filepath.Join(t.TempDir(), "run")
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		l := mustListen(t, Config{Dir: dir, Group: group})
		st, err := os.Stat(l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		if st.Mode().Perm() != want {
			t.Errorf("group %q: the socket has mode %o, want %o", group, st.Mode().Perm(), want)
		}
		if st, _ := os.Stat(dir); (want == 0o660) != (st.Mode().Perm() == 0o711) {
			t.Errorf("group %q: the directory has mode %o", group, st.Mode().Perm())
		}
	}
}
