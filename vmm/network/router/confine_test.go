package router

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"
	"testing"

	landlocksys "github.com/landlock-lsm/go-landlock/landlock/syscall"
	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const attackerName = "compromised-router"

func TestMain(m *testing.M) {
	if os.Args[0] == attackerName {
		attack(os.Args[1])
		return
	}
	m.Run()
}

// attack prints what a compromised router can do to the files of a daemon, from old and new threads.
func attack(dir string) {
	key := filepath.Join(dir, "key")
	daemon := os.Getppid()
	if err := dropRights(Env{Identity: Identity{Mode: logv1.NetworkMode_NETWORK_MODE_ROOTLESS}, Log: slog.New(slog.DiscardHandler)}); err != nil {
		fmt.Println(err)
		return
	}
	if _, err := os.ReadFile("/etc/hosts"); os.IsPermission(err) {
		fmt.Println(err)
	}

	const threads = 20
	var attackers, locked sync.WaitGroup
	locked.Add(threads)
	for range threads {
		attackers.Go(func() {
			runtime.LockOSThread()
			locked.Done()
			locked.Wait()

			_, readErr := os.ReadFile(key)
			_, dialErr := net.Dial("unix", filepath.Join(dir, "api"))
			for deed, err := range map[string]error{
				"reads the key":       readErr,
				"changes its mode":    os.Chmod(key, 0o666),
				"truncates it":        os.Truncate(key, 0),
				"creates a file":      os.WriteFile(key+".new", nil, 0o600),
				"connects to the API": dialErr,
				"signals the daemon":  unix.Kill(daemon, 0),
			} {
				if err == nil {
					fmt.Println("the router", deed)
				}
			}
		})
	}
	attackers.Wait()
}

// The files belong to the router's user, as with a daemon that is not root.
func TestRouterReachesNothingOfItsDaemon(t *testing.T) {
	if _, err := landlocksys.LandlockGetABIVersion(); err != nil {
		t.Skip("the kernel lacks Landlock")
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	dir, err := os.MkdirTemp("", "router") // the parent of t.TempDir is closed to other users
	must(err)
	defer os.RemoveAll(dir)
	must(os.WriteFile(filepath.Join(dir, "key"), []byte("secret"), 0o600))
	api, err := net.Listen("unix", filepath.Join(dir, "api"))
	must(err)
	defer api.Close()
	if os.Geteuid() == 0 {
		for _, name := range []string{".", "key", "api"} {
			_ = os.Chown(filepath.Join(dir, name), UserID, UserID) // without that id, the router stays root
		}
	}

	attacker := &exec.Cmd{Path: "/proc/self/exe", Args: []string{attackerName, dir}}
	if out, err := attacker.CombinedOutput(); err != nil || len(out) > 0 {
		t.Errorf("%v: %s", err, out)
	}
}

func TestDaemonConnectsTheRouterOnlyToAttachments(t *testing.T) {
	c := &Client{state: State{Attachments: map[string]Attachment{"02:00:00:00:00:01": {Socket: "/run/vm/net0"}}}}
	c.cfg.DialHypervisor = func(context.Context, string) (*net.UnixConn, error) { return &net.UnixConn{}, nil }

	for path, isAllowed := range map[string]bool{"/run/vm/net0": true, "/run/vm/agent": false} {
		if _, err := c.dialAttached(t.Context(), path); (err == nil) != isAllowed {
			t.Errorf("%s: got %v", path, err)
		}
	}
}
