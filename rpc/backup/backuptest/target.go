// Package backuptest gives tests real targets for backups: a directory, OpenSSH's server, SeaweedFS for S3, and rclone for REST.
//
// The servers listen on loopback, and end with the test. A test is skipped if scripts/setup has not installed a program.
package backuptest

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/vmm/testtier"
)

// Target is a place without a repository, and credentials for it with a random password.
type Target struct {
	Location    string
	Credentials *logv1.RepositoryCredentials
}

// Directory returns a directory that does not exist yet.
func Directory(t testing.TB) Target {
	t.Helper()
	return Target{Location: filepath.Join(t.TempDir(), "repository"), Credentials: newCredentials(t)}
}

func newCredentials(t testing.TB) *logv1.RepositoryCredentials {
	t.Helper()
	testtier.Program(t, "restic")
	return &logv1.RepositoryCredentials{Password: restic.NewPassword()}
}

// Restic runs restic with --quiet and an empty cache, and returns its standard output. A failure ends the test.
func (target Target) Restic(t testing.TB, args ...string) string {
	t.Helper()
	parsed, err := restic.ParseTarget(target.Location)
	must(t, err)
	client, err := restic.NewClient(parsed, target.Credentials, t.TempDir(), t.TempDir())
	must(t, err)

	var stderr strings.Builder
	cmd := client.Command(t.Context(), args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("restic %s: %v\n%s%s", strings.Join(args, " "), err, out, &stderr)
	}
	return string(out)
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// installed returns the path of a file in the directory of scripts/setup, or skips the test.
func installed(t testing.TB, name, setup string) string {
	t.Helper()
	testtier.SkipIfQuick(t, "a server for backups")
	path := filepath.Join(testtier.CacheDir(), name)
	if _, err := os.Stat(path); err != nil {
		t.Skipf("%s is missing: run %s", path, setup)
	}
	return path
}

// freePorts returns different ports of 127.0.0.1 that are not in use.
func freePorts(t testing.TB, count int) (ports []string) {
	t.Helper()
	for range count {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		must(t, err)
		defer listener.Close()
		ports = append(ports, strconv.Itoa(listener.Addr().(*net.TCPAddr).Port))
	}
	return ports
}

// serve runs a server until the end of the test, and waits until it listens at a port.
func serve(t testing.TB, port, program string, args ...string) {
	t.Helper()
	dir := t.TempDir()
	log, err := os.Create(filepath.Join(dir, "log"))
	must(t, err)
	defer log.Close()

	server := exec.CommandContext(t.Context(), program, args...)
	server.Dir = dir
	server.Env = []string{"HOME=" + dir}
	server.Stdout = log
	server.Stderr = log
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}

	var exit error
	ended := make(chan struct{})
	go func() {
		runtime.LockOSThread() // Pdeathsig follows this thread
		exit = server.Run()
		close(ended)
	}()
	t.Cleanup(func() { <-ended })

	for {
		if conn, err := net.Dial("tcp", "127.0.0.1:"+port); err == nil {
			conn.Close()
			return
		}
		select {
		case <-ended:
			output, _ := os.ReadFile(log.Name()) // the exit code alone is still useful
			t.Fatalf("%s: %v\n%s", program, exit, output)
		case <-time.After(50 * time.Millisecond):
		}
	}
}
