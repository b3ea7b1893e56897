package restic

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// Package repository tests the commands and their errors against real targets.

func newTestClient(t *testing.T, location string) *Client {
	t.Helper()
	target, err := ParseTarget(location)
	if err != nil {
		t.Fatal(err)
	}
	credentials := &logv1.RepositoryCredentials{Password: "hunter1", RestUser: "me", RestPassword: "hunter2/@"}
	if target.Kind != REST {
		credentials = &logv1.RepositoryCredentials{Password: credentials.Password}
	}
	client, err := NewClient(target, credentials, t.TempDir(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return client
}

// replaceRestic puts a shell script in the place of restic.
func replaceRestic(t *testing.T, script string) {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "restic"), []byte("#!/bin/sh\n"+script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
}

func TestProcessYieldsAndGetsNoSettingsOfTheDaemon(t *testing.T) {
	t.Setenv("RESTIC_PASSWORD_COMMAND", "id")
	replaceRestic(t, `until grep -q 1000 /proc/$$/oom_score_adj; do sleep 0.01; done
		echo "$(nice) $(ionice) ${RESTIC_PASSWORD_COMMAND-unset} $*"`)

	client := newTestClient(t, "rest:http://127.0.0.1/")
	client.Priority = &Priority{}
	out, err := client.ReadFile(t.Context(), "id", "/file")
	if err != nil || !strings.HasPrefix(string(out), "10 idle unset ") {
		t.Errorf("got %q, %v", out, err)
	}
	if strings.Contains(string(out), "hunter") {
		t.Errorf("the arguments have a password: %s", out)
	}
}

func TestErrorHasNoPasswordOrControlCharacter(t *testing.T) {
	replaceRestic(t, `printf 'Fatal: \033[2J%s hunter2/@' "$RESTIC_REPOSITORY" >&2; exit 1`)

	_, err := newTestClient(t, "rest:http://127.0.0.1/").ID(t.Context())
	if want := "restic has failed: [2Jrest:http://me:***@127.0.0.1/ ***"; fmt.Sprint(err) != want {
		t.Errorf("got %q, want %q", err, want)
	}
}

func TestMissingProgram(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	_, err := newTestClient(t, "/mnt/backup").ID(t.Context())
	if !errors.Is(err, ErrNotInstalled) || !strings.Contains(Advice(err), "apt install restic") {
		t.Errorf("got %v, with the advice %q", err, Advice(err))
	}
}

func TestTargetThatNeverRespondsIsUnreachable(t *testing.T) {
	testtier.Program(t, "restic")
	if _, err := transferredBytes(os.Getpid()); err != nil {
		t.Skipf("the kernel does not count the I/O of processes: %v", err)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	client := newTestClient(t, fmt.Sprintf("rest:http://%s/", listener.Addr()))
	client.stallTimeout = 200 * time.Millisecond
	if _, err := client.ID(t.Context()); !errors.Is(err, ErrUnreachable) {
		t.Errorf("got %v", err)
	}
}

func TestIncompleteSnapshotIsReturnedWithTheError(t *testing.T) {
	replaceRestic(t, `echo '{"snapshot_id": "12345678"}'; echo "Warning: at least one source file could not be read" >&2; exit 3`)

	stored, err := newTestClient(t, "/mnt/backup").StoreDir(t.Context(), t.TempDir(), "")
	if err == nil || stored.ShortID != "12345678" {
		t.Errorf("got %+v, %v", stored, err)
	}
}
