package e2e

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// buildClient builds blixard for Linux with the commands that it has on macOS, and returns its directory.
// The compiler reads cli/host_other.go in place of cli/host_linux.go.
func buildClient(t *testing.T) string {
	dir := t.TempDir()
	replaced := orPanic(filepath.Abs("../cli/host_linux.go"))
	replacement := filepath.Join(dir, "host.go")
	source := orPanic(os.ReadFile("../cli/host_other.go"))
	orPanic(0, os.WriteFile(replacement, bytes.TrimPrefix(source, []byte("//go:build !linux")), 0o600))

	overlay := filepath.Join(dir, "overlay.json")
	content := orPanic(json.Marshal(map[string]map[string]string{"Replace": {replaced: replacement}}))
	orPanic(0, os.WriteFile(overlay, content, 0o600))

	build := exec.Command("go", "build", "-overlay", overlay, "-ldflags=-w", "-o", dir+"/", "..")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the client: %v\n%s", err, out)
	}
	return dir
}

func TestClientWithoutHost(t *testing.T) {
	t.Parallel()
	programs := buildClient(t)
	newUser := func(t *testing.T) *Cluster {
		user := laptop(t)
		user.programs = programs
		return user
	}

	t.Run("commands for hosts need Linux, whatever their flags", func(t *testing.T) {
		user := newUser(t)
		commands := []string{
			"serve", "cluster dev", "node stop", "node stop-vms", "doctor", "node restart",
			"cluster init", "cluster join", "cluster restore", "cluster rejoin",
		}
		for _, command := range commands {
			want := []string{"'blixard " + command + "' needs Linux", "only a client", "next:"}
			for _, flags := range []string{"", "--nodes 3", "-c file", "-y --allow=nix token", "-"} {
				user.Fails(failure.ExitError, want, strings.Fields(command+" "+flags)...)
			}
			if help := user.Must(strings.Fields(command + " --help")...); !strings.Contains(help, "needs Linux") {
				t.Errorf("the help of %s does not mention Linux:\n%s", command, help)
			}
		}
	})

	t.Run("run advises a login instead of starting a node", func(t *testing.T) {
		newUser(t).Fails(failure.ExitNotRun, []string{"no cluster is selected", "blixard login"}, "run", "debian:12")
	})

	t.Run("a user logs in and deploys", func(t *testing.T) {
		c := startCluster(t, 1)
		user := newUser(t)
		user.Must("login", c.Must("user", "invite", "ann", "--role", "admin", "-o", "name"))

		const spec = "name: hello\nprocess: {argv: [/bin/sh, -c, 'echo started; exec sleep 1000']}\n"
		file := filepath.Join(t.TempDir(), "hello.blixard.yaml")
		orPanic(0, os.WriteFile(file, []byte(spec), 0o600))
		user.Must("deploy", "-y", "-p", "shop", file)
		user.AwaitOutput("started", "logs", "hello")
	})
}
