package spawn

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// exitCodeOf starts a script, and waits for its program.
func exitCodeOf(t *testing.T, s *Script) int {
	t.Helper()
	process, err := s.Start(0)
	if err != nil {
		t.Fatal(err)
	}
	state, err := process.Wait()
	if err != nil {
		t.Fatal(err)
	}
	return state.ExitCode()
}

func TestSuccessorIsChildOfCaller(t *testing.T) {
	for _, memory := range []Memory{PrivateMemory, SharedMemory} {
		s := NewScript(memory)
		s.HandOver()
		s.Exec("/bin/sh", []string{"sh", "-c", "exit $CODE"}, []string{"CODE=7"})
		if code := exitCodeOf(t, s); code != 7 {
			t.Errorf("got the exit code %d", code)
		}
	}
}

func TestErrorNamesFailedCall(t *testing.T) {
	s := NewScript(PrivateMemory)
	s.Try(unix.SYS_CHDIR, "/optional")
	s.HandOver()
	s.Call("change the directory", unix.SYS_CHDIR, "/no/such")
	s.Exec("/bin/sh", []string{"sh"}, nil)

	if _, err := s.Start(0); !errors.Is(err, fs.ErrNotExist) || !strings.HasPrefix(err.Error(), "change the directory: ") {
		t.Error(err)
	}
	if pid, err := unix.Wait4(-1, nil, unix.WNOHANG, nil); err != unix.ECHILD {
		t.Errorf("a child is left: %d, %v", pid, err)
	}
}

func TestArgumentWithNULIsRefused(t *testing.T) {
	s := NewScript(SharedMemory)
	s.Exec("/bin/sh", []string{"sh", "-c", "exit\x00"}, nil)
	if _, err := s.Start(0); !errors.Is(err, unix.EINVAL) {
		t.Error(err)
	}
}

var secretInHeap []byte

func TestPrivateMemoryHasNoDataOfParent(t *testing.T) {
	secretInHeap = bytes.Clone([]byte("key"))
	for memory, want := range map[Memory]string{SharedMemory: "key", PrivateMemory: "\x00\x00\x00"} {
		dump, err := os.Create(filepath.Join(t.TempDir(), "dump"))
		if err != nil {
			t.Fatal(err)
		}
		defer dump.Close()

		s := NewScript(memory)
		s.Call("write the secret", unix.SYS_WRITE, dump, int(addressOf(secretInHeap)), len(secretInHeap))
		s.Exec("/bin/sh", []string{"sh", "-c", ":"}, nil)
		exitCodeOf(t, s)
		if got, _ := os.ReadFile(dump.Name()); string(got) != want {
			t.Errorf("the process has %q, want %q", got, want)
		}
	}
}
